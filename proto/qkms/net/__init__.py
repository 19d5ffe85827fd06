"""Networking below TLS."""
