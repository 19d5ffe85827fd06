"""Use cases for KMIP objects."""
