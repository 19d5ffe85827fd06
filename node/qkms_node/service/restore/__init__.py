"""Brings a backup into an empty cluster, or single versions of it into a running one.

A backup is older than the loss, so by itself it would undo later revocations and destructions. So it is first
continued in memory, with its segments and the later audit records, and compared with the last state of each
history in its folder. That preparation proposes and stores nothing, so a dry run is the same work without the
commit. Begin with `preparation.py`, then `commit.py`. `differences.py` compares the two clusters' nodes.
"""
