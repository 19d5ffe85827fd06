"""Records the mounts of Vault's API, and their settings.

Vault's clients expect separate mounts, but the ledger has one table of keys. So a key's mount is part of its id,
and a record here only adds settings and a creator. A mount exists as long as it has keys, with or without a
record, so no key is ever left without one. Begin with `rules.py`.
"""
