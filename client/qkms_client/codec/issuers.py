"""Converts issuers to and from protocol messages."""

import re
from collections.abc import Iterable, Mapping, Set

from qkms.required_claims import ClaimEdit
from qkms.v1 import policy_pb2 as pb
from qkms_client.codec.mapping import fill, record, time
from qkms_client.types import Header
from qkms_client.types.issuers import Issuer

Claims = Mapping[str, str | Iterable[str]]
RemovedClaims = Mapping[str, str | Iterable[str] | None]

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
    # A repeated request must have the same bytes, whatever the order of the mapping.
    for name, patterns in sorted((claims or {}).items()):
        message.claims.add(name=name, patterns=_to_tuple(patterns))
    return message


def list_edits(add: Claims | None, remove: RemovedClaims | None) -> list[ClaimEdit]:
    """One edit for each claim that is named. Raises ValueError for a claim without patterns."""
    added = {name: _to_tuple(patterns) for name, patterns in (add or {}).items()}
    removed = {name: _to_tuple(patterns) for name, patterns in (remove or {}).items() if patterns is not None}
    if empty := [name for name, patterns in (*added.items(), *removed.items()) if not patterns]:
        raise ValueError(f"the claim {empty[0]} has no pattern; give one, or None to remove the whole claim")
    whole = (remove or {}).keys() - removed.keys()
    return [
        ClaimEdit(name, added.get(name, ()), removed.get(name, ()), name in whole)
        for name in sorted({*added, *removed, *whole})
    ]


def encode_edits(message: pb.IssuerSettings, edits: Iterable[ClaimEdit]) -> None:
    """Adds the edits to settings. Raises ValueError if those replace all claims."""
    encoded = [
        pb.RequiredClaim(
            name=each.name, edit=pb.ClaimEdit(add=each.add, remove=each.remove, remove_all=each.remove_all)
        )
        for each in edits
    ]
    if encoded and message.claims:
        raise ValueError("give claims, which replaces all claims, or add_claims and remove_claims, not both")
    message.claims.extend(encoded)


def _to_tuple(patterns: str | Iterable[str]) -> tuple[str, ...]:
    if isinstance(patterns, Set):  # its order differs between processes
        return tuple(sorted(patterns))
    return (patterns,) if isinstance(patterns, str) else tuple(patterns)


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
