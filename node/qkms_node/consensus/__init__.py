"""Raft consensus: a replicated log on PySyncObj, with its own journal, snapshots and network."""
