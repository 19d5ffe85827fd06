"""The HTTP endpoints for metrics and health."""
