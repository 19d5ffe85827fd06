"""ETSI GS QKD 014 v1.1.1: message formats, client, parser of responses."""
