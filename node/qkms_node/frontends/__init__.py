"""Speaks the protocols of clients: gRPC, Vault's API, KMIP, XKS and those of encryptors.

A protocol with checks of its own would be a way around the policy, the limits or the audit. So a frontend only
authenticates, decodes and encodes, and `api.pipeline` runs the call. A field that could change the result is
honoured or refused, never dropped (`declarations.py`). Begin with `listener.py`, then the folder of your protocol.
"""
