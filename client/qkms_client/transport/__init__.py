"""Delivers a call to a node: routing, retries, deadlines, channels and their credentials."""
