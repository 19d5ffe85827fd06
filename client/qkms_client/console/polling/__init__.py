"""Polls the nodes' statuses once for all pages, and combines them. Begin with `monitor`."""
