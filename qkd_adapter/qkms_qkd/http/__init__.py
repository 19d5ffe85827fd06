"""HTTPS between SAEs and KMEs, whatever the protocol on top."""
