"""Supplies pairs of encryptors with keys, each delivered at most once to each end.

A key waits in the ledger under the root. For a pair in two sites, it is also under a QKD key that is erased with
it, so that a root which leaks later reveals no traffic. Begin with `sae_keys.py`.
"""
