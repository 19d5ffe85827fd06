"""Uses keys for callers: encryption, MACs, signatures, encapsulation and leases.

These are the busiest calls, so they use this node's copy of the ledger, and propose nothing. That copy must be as
fresh as the key and the call demand. A use case is synchronous; if it has to wait, it runs again from the start,
so it is always authorized on the state that answers it. Begin with `admission.py`, then `encryption.py`.
"""
