"""Raft: gives every member the same commands in the same order, despite crashes and partitions.

A command that was acknowledged is on the disks of a majority of the voters, and is never lost while they keep
them. Commands are opaque bytes here. The rest of the node sees only the interface `Replica`, so no other layer
depends on PySyncObj or on the fixes that it needs. Begin with `model/replica.py`, then `ticker.py`.
"""
