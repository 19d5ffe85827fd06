"""Makes the audit files evidence: anchors, reads and verifies them, and keeps them within their budget.

Whoever controls a node's disk can rewrite a whole hash chain. So each node signs the head of its calls into the
ledger, and a change to an anchored record no longer verifies. A query returns a damaged record whatever its
filter, because the record may have matched before. Begin with `anchoring.py`, then `use_cases.py`.
"""
