"""Brings a backup into an empty cluster, or single versions of it into a running one.

A restore follows one rule. It takes the chosen state. Whatever took access away later stays in force (`later`,
`stricter`, `comparison`). Later versions of its keys come back suspended (`later_versions`). Everything else is
undone, and listed (`plan`, `tasks`).

So the backup is first continued in memory, with its segments and the later audit records, and compared with the
last state of each history in its folder. That preparation proposes and stores nothing, so a dry run is the same
work without the commit. Begin with `preparation.py`, then `commit.py`.
"""
