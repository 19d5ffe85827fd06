"""Runs the servers that qkms integrates with: Vault, Kubernetes and PostgreSQL."""
