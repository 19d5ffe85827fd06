"""Flows with which two services agree on a key, and authenticate each other. Begin with `establishment`."""
