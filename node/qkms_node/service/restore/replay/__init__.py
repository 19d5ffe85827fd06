"""Applies to a backup's ledger what the audit log shows was withdrawn after it. Pure.

The chain of mutations is hashed, but not signed. So a replay withdraws, and reverses withdrawals, but never adds
an allow rule, a grant, a token or a recovery key. It runs on the restoring node, before anything is proposed.
"""
