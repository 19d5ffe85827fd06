"""Connects the members: mutual TLS, frames, and encryption under QKD keys.

Raft believes the sender of a message, so a peer is the member that its certificate names, whatever its address.
While a route is up, messages arrive in order and at most once. Nothing here blocks, because a slow peer would
otherwise hold up the engine's thread. Begin with `mesh.py`.
"""
