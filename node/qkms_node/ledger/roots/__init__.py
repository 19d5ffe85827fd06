"""Root epochs and what protects them: QKD links, the recovery key, and restores from backups."""
