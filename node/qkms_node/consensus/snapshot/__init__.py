"""Stores snapshots, which let a member trim its log and another catch up.

After the trim, a snapshot is the member's only copy of those entries. So it gets its name only once it is complete
and durable, and older ones go only after that. An unreadable one stops the node, so that an empty state is never
mistaken for the ledger. Begin with `snapshot_store.py`.
"""
