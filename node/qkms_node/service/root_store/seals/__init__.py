"""Seals the root store for the disk: one interface, and one module for each mode.

The root store opens every key, so a copy of its file must be useless without a key file, a passphrase or a token.
Each seal also binds the file to its cluster and node. Begin with `seal.py`, then `factory.py`.
"""
