"""Lets administrators manage policies, roles, tenants, issuers, grants and tokens; authorizes reads.

A permission may be revoked at another node while a read waits here for a fresh ledger. So the read is authorized
again on the state that answers it, and a revocation holds at every node within the staleness bound.
Begin with `authorization.py`, then `policies.py`.
"""
