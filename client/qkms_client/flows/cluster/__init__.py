"""Flows that read the nodes' status, and change the members and sites."""
