"""protocols.md: the fields of each operation of Vault's API, KMIP, XKS and the protocols of encryptors."""

from collections.abc import Iterable, Iterator

from scripts.reference.markdown import code, codes, inline, table

from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip import api as kmip
from qkms_node.frontends.vault import api as vault
from qkms_node.frontends.xks import requests as xks
from qkms_qkd.serving.messages import Api
from qkms_qkd.serving.sae_api import ETSI014
from qkms_qkd.serving.skip_api import SKIP


def _declare_routes(api: Api) -> Iterator[Declaration]:
    for route in api.routes:
        names = dict.fromkeys((*(route.query or ()), *(route.body.__struct_fields__ if route.body else ())))
        yield Declaration(route.path, tuple(names), notes=route.notes)


INTRODUCTION = """\
Every field that a protocol defines is either honoured or refused with an error. Nodes check each request against
the declarations that this page lists."""
PROTOCOLS: dict[str, tuple[str, Iterable[Declaration]]] = {
    "Vault and OpenBao": (
        "A refused field may have its default value. As in Vault, an undefined field causes a warning.",
        vault.DECLARATIONS,
    ),
    "KMIP": (
        "A refused field may be false or zero. An undefined field fails with Invalid Field, unless it "
        "[cannot change the result](kmip-objects.md#fields-without-effect).",
        kmip.DECLARATIONS,
    ),
    "AWS KMS external key store": (
        "AWS may add fields, so undefined ones are ignored. Those in `requestMetadata` are audited.",
        xks.DECLARATIONS,
    ),
    "ETSI GS QKD 014": (
        "Undefined query parameters are refused. In a body, undefined fields are ignored, repeated ones refused.",
        _declare_routes(ETSI014),
    ),
    "SKIP": ("Undefined query parameters are refused, except by `/capabilities`.", _declare_routes(SKIP)),
}
"""By title: what happens to undefined fields, and the declarations."""


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# Protocol fields"
    yield INTRODUCTION
    for title, (undefined, declarations) in PROTOCOLS.items():
        yield f"## {title}"
        yield undefined
        yield table(("Operation", "Honoured", "Refused", "Notes"), map(_describe, declarations))


def _describe(declared: Declaration) -> tuple[str, str, str, str]:
    remarks = {**declared.notes, **declared.refused}
    notes = " ".join(f"{code(name)} {inline(text)}." for name, text in remarks.items())
    return code(declared.name), codes(declared.honoured), codes(declared.refused), notes
