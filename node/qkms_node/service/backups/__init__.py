"""Keeps a copy of the ledger that outlives every node.

A key that encrypts must be restorable ten seconds later, yet a slow folder must never delay a call. So changes
wait in memory, and are written as segments between full backups. No file in the folder is ever extended, and
nothing is written to a folder that the node does not recognize. A clone's files count for nothing, and are never
deleted (`branching.py`). Begin with `schedule.py`.
"""
