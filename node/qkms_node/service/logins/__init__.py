"""Gives a pod or CI job a certificate in exchange for its platform's token.

Thousands may log in at once, and their issuer may be down. So a login needs no log entry, and the issuers' keys
are fetched ahead and saved. A token can never choose the keys that verify it: they come only from the issuer's
settings and its discovery document. Begin with `verification.py`.
"""
