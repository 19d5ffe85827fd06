"""Connects the use cases to the replicated ledger: proposes commands, applies them, and serves reads.

This node's copy may be behind, and a proposal may get no response. Callers must never be misled by either: a read
is as fresh as it demands or fails, and a mutation whose fate is not known ends in OUTCOME_UNKNOWN, never in a
refusal. Begin with `store.py`, then `proposer.py` and `freshness.py`.
"""
