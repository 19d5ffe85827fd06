"""Holds the ledger's tables in memory, and streams them as snapshots.

The ledger may have millions of records, and commands must not wait while it is saved or compared. So capturing a
table takes constant time, and each change updates the checksum and the counts, which nobody has to compute by a
scan. Begin with `tables.py`, then `snapshot.py`.
"""
