"""Holds this node's roots: in memory for use, and sealed on disk for the next start.

The cluster counts on every node that has confirmed a root. So a root is durable here before it is confirmed,
except in mode `peers`, which stores nothing and gets the roots from other nodes again. While the node is sealed,
the store has no root in memory. Begin with `roots.py`.
"""
