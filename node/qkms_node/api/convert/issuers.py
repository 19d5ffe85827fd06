"""Validates the settings of issuers, and converts their records to messages."""

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from qkms.issuers.jwks import JwksInvalid, normalize_keys
from qkms.pki.chains import keep_certificates
from qkms.record_limits import DEFAULT_LOGIN_MS, MAX_CLAIMS, MAX_KEYS_BYTES, MAX_LOGIN_MS, MAX_TEXT, MIN_LOGIN_MS
from qkms.required_claims import ClaimEdit, EditRefused, RequiredClaims, edit_claims
from qkms.v1 import policy_pb2 as pb
from qkms_node.access.claims import check_template
from qkms_node.api.convert import access_fields, fields
from qkms_node.api.convert.access_messages import format_etag
from qkms_node.api.convert.mapping import MessageOf
from qkms_node.errors import InvalidField
from qkms_node.ledger.issuers.commands import IssuerChanges
from qkms_node.ledger.issuers.records import IssuerRecord, IssuerSettings, is_https_url

_settings = MessageOf(
    pb.IssuerSettings,
    IssuerSettings,
    claims=lambda record: [pb.RequiredClaim(name=name, patterns=each) for name, each in record.claims.items()],
    ttl=lambda record: timedelta(milliseconds=record.ttl_ms),
)

describe_issuer = MessageOf(
    pb.Issuer,
    IssuerRecord,
    name=lambda record: f"issuers/{record.issuer_id}",
    settings=lambda record: _settings(record.settings),
    etag=format_etag,
)


def parse_settings(message: pb.IssuerSettings, trust_domain: str) -> IssuerSettings:
    """The settings of a new issuer. Raises InvalidField."""
    given = _parse_fields(message, trust_domain)
    for name in ("url", "audience", "principal"):
        if name not in given:
            raise InvalidField(f"settings.{name}", "is missing")
    if "claims" not in given:
        raise InvalidField(
            "settings.claims",
            "is empty, so every token of this issuer could log in; require a claim, or sub=* to mean that",
        )
    given.setdefault("ttl_ms", DEFAULT_LOGIN_MS)
    return IssuerSettings(**given)


def parse_changes(message: pb.IssuerSettings, trust_domain: str) -> IssuerChanges:
    """The settings that an update replaces, without claims that it edits. Raises InvalidField."""
    replaced = pb.IssuerSettings()
    replaced.CopyFrom(message)
    if _has_edits(message):
        replaced.ClearField("claims")
    return IssuerChanges(**_parse_fields(replaced, trust_domain))


def parse_edits(message: pb.IssuerSettings) -> list[ClaimEdit]:
    """The changes of single claims; empty if the update replaces all claims, or none. Raises InvalidField."""
    if not _has_edits(message):
        return []
    if len(message.claims) > 2 * MAX_CLAIMS:
        raise InvalidField("settings.claims", f"has {len(message.claims)} edits, the limit is {2 * MAX_CLAIMS}")
    return [_parse_edit(f"settings.claims[{number}]", claim) for number, claim in enumerate(message.claims)]


def apply_edits(edits: Sequence[ClaimEdit], claims: RequiredClaims) -> dict[str, tuple[str, ...]]:
    """Returns the claims with the edits applied, and validates them like new claims. Raises InvalidField."""
    try:
        edited = edit_claims(claims, edits)
    except EditRefused as error:
        raise InvalidField("settings.claims", str(error)) from None
    return _parse_claims("settings.claims", [pb.RequiredClaim(name=n, patterns=p) for n, p in edited.items()])


def _has_edits(message: pb.IssuerSettings) -> bool:
    return any(claim.HasField("edit") for claim in message.claims)


def _parse_edit(field: str, claim: pb.RequiredClaim) -> ClaimEdit:
    edit = claim.edit
    if claim.patterns:
        raise InvalidField(f"{field}.patterns", "cannot be combined with edits; replace all claims, or edit some")
    if not (edit.add or edit.remove or edit.remove_all):
        raise InvalidField(f"{field}.edit", "is empty; give patterns to add or remove")
    return ClaimEdit(
        _parse_text(f"{field}.name", claim.name),
        access_fields.patterns(f"{field}.edit.add", edit.add, needed=False),
        access_fields.patterns(f"{field}.edit.remove", edit.remove, needed=False),
        edit.remove_all,
    )


def _parse_fields(message: pb.IssuerSettings, trust_domain: str) -> dict[str, Any]:
    parsers: dict[str, Callable[[str, Any], object]] = {
        "url": _parse_text,
        "audience": _parse_text,
        "claims": _parse_claims,
        "principal": lambda field, value: _parse_template(field, value, trust_domain),
        "ttl": lambda field, value: fields.milliseconds(field, value, MIN_LOGIN_MS, MAX_LOGIN_MS),
        "jwks": lambda field, value: value and _parse_keys(field, value),
        "jwks_url": lambda field, value: value and _parse_url(field, value),
        "ca": lambda field, value: value and _parse_ca(field, value),
        "description": lambda _, value: access_fields.description(value),
    }
    given = {each.name: parsers[each.name](f"settings.{each.name}", value) for each, value in message.ListFields()}
    return {"ttl_ms" if name == "ttl" else name: value for name, value in given.items()}


def _parse_text(field: str, value: str) -> str:
    if not 1 <= len(value) <= MAX_TEXT or not value.isprintable() or value != value.strip():
        raise InvalidField(field, f"must be 1 to {MAX_TEXT} printable characters, without spaces at the ends")
    return value


def _parse_url(field: str, value: str) -> str:
    if not is_https_url(_parse_text(field, value)):
        raise InvalidField(field, "must be an https:// URL without a user or password")
    return value


def _parse_template(field: str, value: str, trust_domain: str) -> str:
    if problem := check_template(value, trust_domain):
        raise InvalidField(field, problem)
    return value


def _parse_claims(field: str, claims: Sequence[pb.RequiredClaim]) -> dict[str, tuple[str, ...]]:
    if len(claims) > MAX_CLAIMS:
        raise InvalidField(field, f"has {len(claims)} entries, the limit is {MAX_CLAIMS}")
    parsed: dict[str, tuple[str, ...]] = {}
    for number, claim in enumerate(claims):
        where = f"{field}[{number}]"
        if claim.HasField("edit"):
            raise InvalidField(f"{where}.edit", "is only for updates; give patterns")
        if _parse_text(f"{where}.name", claim.name) in parsed:
            raise InvalidField(f"{where}.name", "is repeated; give one entry with all its patterns")
        patterns = access_fields.patterns(f"{where}.patterns", claim.patterns)
        parsed[claim.name] = tuple(_parse_text(f"{where}.patterns", each) for each in patterns)
    return parsed


def _parse_keys(field: str, value: str) -> str:
    try:
        return normalize_keys(_limit(field, value))
    except JwksInvalid as error:
        raise InvalidField(field, str(error)) from None


def _parse_ca(field: str, value: str) -> str:
    try:
        return keep_certificates(_limit(field, value))
    except ValueError as error:
        raise InvalidField(field, str(error)) from None


def _limit(field: str, value: str) -> str:
    if len(value) > MAX_KEYS_BYTES:
        raise InvalidField(field, f"has {len(value)} characters, the limit is {MAX_KEYS_BYTES}")
    return value
