"""A node's configuration: its sections, and the checks that run before anything starts."""
