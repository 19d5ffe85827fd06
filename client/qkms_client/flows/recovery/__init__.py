"""Flows for seals, recovery shares, backups and restores."""
