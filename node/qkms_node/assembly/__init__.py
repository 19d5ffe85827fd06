"""Builds a running node from its configuration.

The lower layers are handed their collaborators, so that tests and simulations can replace them; here they get the
real ones. Order matters: the audit files and the ledger are open before a listener accepts a call, and on shutdown
the calls end before the replica stops and the secrets are wiped. Begin with `node.py`.
"""
