"""Reads and writes files without a cluster: keys, backups, audit exports."""
