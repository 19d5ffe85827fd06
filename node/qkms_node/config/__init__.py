"""Reads a node's configuration, and checks it before anything starts.

A mistake here would otherwise show only in an outage, or silently give up a protection. So an unknown field is an
error instead of leaving a default in effect, and every error names its field. A new field must also say whether a
joining node inherits it (`inheritance.py`). Begin with `node.py`.
"""
