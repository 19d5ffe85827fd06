"""Lets a cluster go on after the loss of its majority, and keeps the given-up nodes from forming a second one.

Going on starts a new history, so that no revision or version number is used twice. An old node stops as soon as it
learns of that history. Begin with `failover.py`, then `supersession.py`.
"""
