"""Prefetched keys: an encrypted store on disk, and the link that serves from it."""
