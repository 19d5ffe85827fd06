"""The part of HashiCorp Vault's HTTP API that clients of its transit engine use."""
