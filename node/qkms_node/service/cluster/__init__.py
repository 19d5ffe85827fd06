"""Keeps the nodes one cluster: their membership, leadership and upgrades.

A change of members takes several steps, and the leader may fail after any of them. So a call only records the
operator's intent in the ledger, and whichever node leads derives the next step from those records. What a node
must still know after losing its data, such as that it has had a ledger, is kept outside `data_dir`.
Begin with `roster.py`, then `reconciler.py`.
"""
