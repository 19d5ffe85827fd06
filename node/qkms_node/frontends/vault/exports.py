"""`export`: key material in clear, public keys, and certificate chains."""

from qkms_node.api.handlers.transit import EXPORTS, IN_PKCS8, ExportRequest
from qkms_node.api.handlers.transit_keys import KeyView
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.key_descriptions import (
    encode_pem,
    encode_public_key,
    fetch_public_key,
    fetch_view,
    iterate_versions,
)
from qkms_node.frontends.vault.key_types import name_type
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import NAME, READ, Route, VaultRequest

_KINDS = {**EXPORTS, "certificate-chain": EXPORTS["public-key"]}
_TRADITIONAL = {"RSA": "RSA PRIVATE KEY", "ECDSA": "EC PRIVATE KEY", "ED25519": ""}
"""The PEM label by the first word of an algorithm; none for base64."""


async def export(call: VaultRequest) -> Envelope:
    """Exports one version, or all that are usable."""
    kind = fields.text(call.body, "type")
    version = fields.text(call.body, "version")
    if kind not in _KINDS:
        raise InvalidField("type", f"must be one of {', '.join(_KINDS)}")
    view = await fetch_view(call)
    key = view.key
    if key.algorithm not in _KINDS[kind]:
        offered = " or ".join(other for other, supported in _KINDS.items() if key.algorithm in supported)
        raise InvalidField(
            "type", f"does not fit: {key.key_id} ({key.algorithm}) has no {kind}; export its {offered}"
        )
    _check_format(fields.text(call.body, "format"), kind, key.algorithm)
    if not version:
        numbers = [found.number async for found in iterate_versions(call, view)]
    elif version == "latest":
        numbers = [key.primary]
    else:
        numbers = [fields.number({"version": version.removeprefix("v")}, "version")]
    if 0 in numbers:
        raise InvalidField("version", f"names no version of {key.key_id}; they are numbered from 1")
    if kind == "certificate-chain":
        keys = await _export_chains(call, view, numbers)
    else:
        keys = {str(number): await _export_version(call, view, kind, number) for number in numbers}
    return Envelope({"name": fields.text(call.body, "name"), "type": name_type(key.algorithm), "keys": keys})


def _check_format(form: str, kind: str, algorithm: str) -> None:
    is_structured = kind != "hmac-key" and algorithm in IN_PKCS8
    fitting = ["der", "pem"] if is_structured else ["raw"]
    fitting += ["raw"] if is_structured and algorithm == "ED25519" else []
    if form and form not in (["pem"] if kind == "certificate-chain" else fitting):
        raise InvalidField("format", f"does not fit this {kind}; leave it out")


async def _export_chains(call: VaultRequest, view: KeyView, numbers: list[int]) -> dict[str, str]:
    chains = {version.number: version.chain async for version in iterate_versions(call, view)}
    for number in numbers:
        if not chains.get(number):
            raise InvalidField("version", f"{number} has no certificate chain; set one with set-certificate")
    return {str(number): chains[number] for number in numbers}


async def _export_version(call: VaultRequest, view: KeyView, kind: str, number: int) -> str:
    algorithm = view.key.algorithm
    form = fields.text(call.body, "format")
    name = f"{call.key_name}/versions/{number}"
    family = algorithm.partition("_")[0]
    if kind == "public-key":
        label = "PUBLIC KEY"
        der = await fetch_public_key(call, number)
        if algorithm == "ED25519" and form in ("", "raw"):
            return encode_public_key(algorithm, der)
    elif kind == "hmac-key" or algorithm not in IN_PKCS8:
        label = ""
        der = await call.call(call.api.transit.export, ExportRequest(name, hmac_key=kind == "hmac-key"))
    elif family in _TRADITIONAL and (form == "raw" or (not form and view.key.transit)):
        label = _TRADITIONAL[family]
        der = await call.call(call.api.transit_keys.export_traditional, ExportRequest(name))
    else:
        label = "PRIVATE KEY"
        der = await call.call(call.api.transit.export, ExportRequest(name))
    if not label or form == "der":
        return fields.encode_base64(der)
    pem = encode_pem(label, der)
    return pem.strip() if view.key.transit and family != "RSA" else pem  # as Vault does


LATER = "[/{version}]"
ROUTES = (
    Route(
        READ,
        f"transit/export/{{type}}/{NAME}{LATER}",
        export,
        "format",
        notes={"format": "as in OpenBao. Without it, keys that lack Vault's defaults are exported as PKCS #8"},
    ),
)
