"""The use cases and the background work of a node, by subject.

The ledger and the cryptography are pure, so this layer supplies what they lack: clocks, randomness, files, KMEs
and waiting. It reads the ledger, but changes the running one only by proposing commands. Its own copy may be
behind, so the ledger's rules check each command again. Begin with `ledger/proposer.py`, then `keys/lifecycle.py`
as a typical use case.
"""
