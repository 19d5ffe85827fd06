"""Connections between members: mutual TLS, frames, and encryption under QKD keys."""
