"""What a command shows: its results, its progress, and the message and exit code of a failure.

Results go to stdout and everything else to stderr. Begin with `output`.
"""
