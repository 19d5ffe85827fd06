"""Flows that use keys: encryption, signatures, batches of both, and leased keys."""
