"""PyKMIP without the warnings that its import causes."""

import warnings

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from kmip.core import enums
    from kmip.core.attributes import Name
    from kmip.core.factories.attributes import AttributeFactory
    from kmip.pie.client import ProxyKmipClient
    from kmip.pie.exceptions import KmipOperationFailure
    from kmip.pie.objects import PrivateKey, PublicKey, SecretData, SymmetricKey

__all__ = [
    "AttributeFactory",
    "KmipOperationFailure",
    "Name",
    "PrivateKey",
    "ProxyKmipClient",
    "PublicKey",
    "SecretData",
    "SymmetricKey",
    "enums",
]
