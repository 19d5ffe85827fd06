"""Restores a backup: reads it, replays a later audit log on it, reports, and commits it."""
