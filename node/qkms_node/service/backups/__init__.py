"""Scheduled backups: their folder, retention, and the copy of the audit log beside them."""
