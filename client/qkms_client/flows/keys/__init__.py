"""Flows that manage keys and their versions. Begin with `lifecycle`."""
