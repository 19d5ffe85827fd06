"""Nodes with a frontend, and clients that speak its protocol: Vault, KMIP, XKS, ETSI 014 and HTTP/2."""
