"""Plays short sequences of an operator's commands with at most one mishap, and demands a healthy cluster.

The operator of the seeded runs asks the fault budget before each change, and so never makes a mistake. This one
types any command at any time: whatever the cluster accepts, it must survive.
Begin with `walk.py` for the steps, then `healing.py` and `search.py`.
"""
