"""Decides whether a revocation covers a certificate, and names revocations.

The table holds each revocation under a key that follows from the certificates that it covers. So a decision is a
few look-ups, however many revocations there are.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from urllib.parse import quote, unquote

import msgspec

from qkms.serials import parse_serial, read_lineage
from qkms_node.ledger.certificates.records import CertificateId, RevocationRecord, Selector
from qkms_node.ledger.state import State

COLLECTION = "revocations/"
LOGIN_ENDED = RevocationRecord(Selector(), "its issuer was deleted, or its logins were revoked", "", 0)
"""Reported like a revocation for a login whose issuer has ended it. It is never stored."""

_NODE = re.compile(r"spiffe://[^/]+/node/([^/]+)")
_KEY_HASH = re.compile(r"[0-9a-f]{64}")
_FORMS = (
    {"serial"},
    {"serial", "principal"},
    {"serial", "issuer"},
    {"serial", "issuer", "principal"},
    {"principal", "issued_before_ms"},
    {"issuer"},
    {"issuer", "keep_known_before_ms"},
)


def node_principal(node_id: str) -> str:
    """Returns a member's principal with `*` as its trust domain, because the ledger does not know the domain."""
    return f"spiffe://*/node/{node_id}"


def read_node_id(principal: str) -> str:
    """The member that a principal names; empty for a client."""
    match = _NODE.fullmatch(principal)
    return match[1] if match else ""


def key_of(selector: Selector) -> str:
    """Returns the key under which the table stores a revocation with this selector.

    The key leaves out the selector's times. So two revocations with the same key differ only in their cut-off, and
    the table needs to keep only the one that covers more.
    """
    if selector.serial and selector.issuer:
        return f"signed/{selector.issuer}/{read_lineage(selector.serial)}/{selector.principal}"
    if selector.serial:
        return f"lineage/{read_lineage(selector.serial)}/{selector.principal}"
    return f"issuer/{selector.issuer}" if selector.issuer else f"principal/{selector.principal}"


def any_covers(state: State, selectors: Mapping[str, Selector], certificate: CertificateId) -> bool:
    """Returns whether any of the selectors covers the certificate. `selectors` maps `key_of` to each selector."""
    found = (selectors[key] for key in _list_keys(certificate) if key in selectors)
    return any(not _is_spared(state, selector, certificate) for selector in found)


def find_revocations(state: State, certificate: CertificateId) -> Iterator[RevocationRecord]:
    """Yields the revocations that cover a certificate.

    If the certificate is from a login, and its issuer was deleted or has had its logins revoked since, the first
    result is LOGIN_ENDED.
    """
    if certificate.generation and (name := certificate.platform or "").startswith("issuers/"):
        issuer = state.issuers.get(name.removeprefix("issuers/"))
        if issuer is None or issuer.generation != certificate.generation:
            yield LOGIN_ENDED
    for key in _list_keys(certificate) if state.revocations else ():
        record = state.revocations.get(key)
        if record is not None and not _is_spared(state, record.selector, certificate):
            yield record


def find_revocation(state: State, certificate: CertificateId) -> RevocationRecord | None:
    """A revocation that covers the certificate, or None."""
    return next(find_revocations(state, certificate), None)


def find_revoked_issuer(state: State, issuers: Iterable[str]) -> RevocationRecord | None:
    """Returns the revocation of one of these CA keys, or None if none is revoked.

    Such a revocation may spare certificates that the inventory already knew, but it covers every new one.
    """
    return next(filter(None, (state.revocations.get(f"issuer/{issuer}") for issuer in issuers)), None)


def format_name(selector: Selector) -> str:
    """The resource name of a revocation, such as `revocations/serial=0A1B`. It holds the whole selector."""
    fields = msgspec.to_builtins(selector).items()
    return COLLECTION + ";".join(f"{field}={quote(str(value), safe=':/*@')}" for field, value in fields)


def parse_name(name: str) -> Selector:
    """The inverse of `format_name`. Raises ValueError."""
    pairs = (part.partition("=") for part in name.removeprefix(COLLECTION).split(";"))
    try:
        selector = msgspec.convert({field: unquote(value) for field, _, value in pairs}, Selector, strict=False)
    except msgspec.ValidationError:
        selector = Selector()
    if not is_well_formed(selector) or format_name(selector) != name:
        raise ValueError(f"{name[:200]!r} is not the name of a revocation")
    return selector


def is_well_formed(selector: Selector) -> bool:
    """Whether a selector has one of its forms, with normalised values."""
    try:
        is_normalised = not selector.serial or parse_serial(selector.serial) == selector.serial
    except ValueError:
        return False
    return (
        is_normalised
        and set(msgspec.to_builtins(selector)) in _FORMS
        and (not selector.issuer or _KEY_HASH.fullmatch(selector.issuer) is not None)
        and all(0 <= time_ms < 2**48 for time_ms in (selector.issued_before_ms, selector.keep_known_before_ms))
    )


def _list_keys(certificate: CertificateId) -> list[str]:
    lineage = read_lineage(certificate.serial)
    principal = certificate.principal
    keys = [f"lineage/{lineage}/{principal}", f"lineage/{lineage}/", f"principal/{principal}"]
    keys += [f"issuer/{issuer}" for issuer in certificate.issuers]
    keys += [f"signed/{issuer}/{lineage}/{name}" for issuer in certificate.issuers[:1] for name in (principal, "")]
    if not certificate.platform and (node_id := read_node_id(principal)):
        keys.append(f"principal/{node_principal(node_id)}")
    return keys


def _is_spared(state: State, selector: Selector, certificate: CertificateId) -> bool:
    if selector.issued_before_ms:
        return certificate.first_issue_ms >= selector.issued_before_ms
    known = state.certificates.get(certificate.fingerprint)
    return known is not None and known.known_ms < selector.keep_known_before_ms
