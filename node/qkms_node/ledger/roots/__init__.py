"""Records the root epochs and what protects them: QKD links, the recovery key, and restores.

Nodes must agree on the root without the ledger ever holding it, so an epoch has only a commitment, envelopes and
confirmations. Neither an epoch's number nor a QKD key is used twice, and an epoch is destroyed only once no
version is wrapped under it. Begin with `rules.py`, then `rewrap.py`.
"""
