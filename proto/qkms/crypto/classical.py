"""Tells which algorithms of keys a quantum computer could break. Pure."""

_FAMILIES = ("RSA_", "ECDSA_", "ED25519")


def is_classical(algorithm: str) -> bool:
    """Whether Shor's algorithm would compute a private key of this algorithm from its public key."""
    return algorithm.startswith(_FAMILIES)
