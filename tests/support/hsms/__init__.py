"""PKCS #11 tokens: SoftHSM2, and libraries in front of it that hang or choose their own IV."""
