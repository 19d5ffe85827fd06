"""Writes the folder of a new node: for a new cluster, or to join a running one.

A new node has no configuration and trusts nobody yet. `init` creates that trust with a CA. `join` gets it from the
CA's fingerprint, and sends its one-time token only to a server that has a certificate under that CA.
Begin with `bootstrap.py`, then `join.py`.
"""
