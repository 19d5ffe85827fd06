"""Reads and writes files without a cluster: keys, digests and audit exports."""
