"""A member's durable state: its log, term and vote.

Raft is safe only if a member remembers what it has acknowledged. So only a torn tail, which was never
acknowledged, is truncated, and any other damage stops the node. A member whose disk is new, or is known to be
reverted, votes in a running cluster only after it has caught up. Begin with `journal.py`, then `records.py`.
"""
