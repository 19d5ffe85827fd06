"""Writes the folder of a new node: for a new cluster, or to join a running one."""
