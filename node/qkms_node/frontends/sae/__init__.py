"""Northbound API: supplies SAE keys to encryptors that support only ETSI GS QKD 014 or SKIP."""
