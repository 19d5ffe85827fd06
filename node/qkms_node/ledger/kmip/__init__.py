"""The attributes of KMIP objects, which are keys."""
