"""The `qkms` command line: a thin shell that parses arguments, calls the SDK and prints its results.

Scripts run it in loops, so it loads only the command that was asked for. Begin with `main`, which finds a command
through `tasks`, and then read `options`.

Each line imports only from those below it:

    main, age_plugin        the two programs
    commands/               a folder for each task of `qkms --help`
    audit/, batch/          the long-running parts of `audit` and of `--batch`
    files/, waiting         input, output and secrets; waiting for a state of the cluster
    options                 the shared options, from which a command gets its client
    clients/, pairs         those clients; `NAME=VALUE`
    asking/                 the questions before a dangerous change
    printing/, manual/      results, progress and errors; the pages of `qkms docs`
"""
