"""Mounts of Vault's API, and their settings."""
