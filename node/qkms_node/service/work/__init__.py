"""Runs slow cryptography away from the event loop, fairly between principals."""
