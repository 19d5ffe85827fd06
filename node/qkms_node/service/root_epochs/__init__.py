"""Replaces the root: seeds a new one, brings it to every node, and moves the keys under it.

The ledger must never hold a root in clear, so the root travels in envelopes for single nodes. A node confirms an
epoch only once it has checked the commitment and stored the root, and the leader activates it only once a quorum
has confirmed. Each step follows from the ledger, so a new leader continues. Begin with `seeder.py`, then
`voter.py`.
"""
