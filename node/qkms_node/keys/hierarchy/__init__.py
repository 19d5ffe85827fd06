"""The key hierarchy: roots, and the keys that are wrapped under them or under a QKD key.

Begin with `root.py`, then `version.py`.
"""
