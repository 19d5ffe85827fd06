"""The Raft protocol: elections, replication, reads, membership changes and log compaction.

PySyncObj by itself loses acknowledged writes, so these modules override most of it, and name the defects that they
fix (docs/internals/decisions/pysyncobj.md). No message leaves that reveals a term, a vote or an acknowledgement
which a power loss could undo. Begin with `raft.py`, then `dispatch.py`.
"""
