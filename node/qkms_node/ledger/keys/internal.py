"""The cluster's own keys: they are stored like any other, but no request can name, list or watch them."""

INTERNAL = "@"
"""Begins their ids, which no valid id does."""
