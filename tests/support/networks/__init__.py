"""Relays, wiretaps and network namespaces."""
