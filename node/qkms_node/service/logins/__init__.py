"""Logins of platform identities: verifying their tokens, and issuing their certificates."""
