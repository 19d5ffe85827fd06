"""Draws and collects QKD keys from this node's KMEs, and watches its links.

A KME also delivers keys while an eavesdropper is on the fibre, and its keys may be scarce. So every key passes the
admission rules before it is used, a QBER alarm stops the link's draws, and the root has the first claim on what is
left. Begin with `links.py`, then `link_policy.py`.
"""
