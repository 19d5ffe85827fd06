"""Gives nodes their certificates and keeps them valid, so that the root CA can stay offline.

A member signs only with an intermediate CA of its own, and only against a join token or a valid certificate.
Begin with `issuing.py`, then `signing.py`.
"""
