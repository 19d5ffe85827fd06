"""Flows that read the nodes' audit logs, and find out what those lack. Begin with `queries`."""
