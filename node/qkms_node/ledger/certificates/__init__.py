"""Revocations of certificates, and the inventory of those that the cluster knows."""
