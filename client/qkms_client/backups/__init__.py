"""Reads backups and their folders without a cluster, and chooses what a restore sends to its node.

Only that node can authenticate segments, so what is chosen here is never trusted. Begin with `inventory.py`.
"""
