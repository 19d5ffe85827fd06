"""The maintenance loop of a node, and its tasks."""
