"""Manages keys and their versions: creation, rotation, import, export, deletion and watches.

The ledger's rules cannot generate or unwrap material, so that happens here. A version that nobody can unwrap would
lose data: a generated one is unwrapped again before it is proposed, and the voters check a staged one before it is
activated. Begin with `lifecycle.py`; `versions.py` unwraps the version that a call uses.
"""
