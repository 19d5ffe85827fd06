"""Converts issuers to and from protocol messages."""

import re
from collections.abc import Iterable, Mapping

from qkms.v1 import policy_pb2 as pb
from qkms_client.codec.mapping import fill, record, time
from qkms_client.types import Header
from qkms_client.types.issuers import Issuer

Claims = Mapping[str, str | Iterable[str]]

_SECRET = re.compile(r'PRIVATE KEY-----|"[dk]"\s*:')


def encode_settings(claims: Claims | None, **values: object) -> pb.IssuerSettings:
    """Sets the values that are not None. Raises ValueError, so that a private key is never sent."""
    for name in ("jwks", "ca"):
        if _SECRET.search(str(values[name])):
            raise ValueError(f"{name} contains a private or symmetric key; give only public keys")
    if claims is not None and not claims:
        raise ValueError("claims is empty; require a claim, or {'sub': '*'} to accept every token of the issuer")
    message = pb.IssuerSettings()
    fill(message, values)
    for name, patterns in (claims or {}).items():
        message.claims.add(name=name, patterns=[patterns] if isinstance(patterns, str) else patterns)
    return message


def decode_issuer(message: pb.Issuer, head: Header, replayed: bool = False) -> Issuer:
    """An issuer."""
    return record(
        Issuer,
        message.settings,
        name=message.name,
        claims={each.name: tuple(each.patterns) for each in message.settings.claims},
        create_time=time(message.create_time),
        update_time=time(message.update_time),
        etag=message.etag,
        revision=message.revision,
        replayed=replayed,
        header=head,
    )
