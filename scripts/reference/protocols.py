"""protocols.md: the fields of each operation of Vault's API, KMIP, XKS and the protocols of encryptors."""

from collections.abc import Iterable, Iterator

from scripts.reference.markdown import code, codes, inline, table

from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.vault import api as vault

INTRODUCTION = """\
Every field that a protocol defines is either honoured or refused with an error. Nodes check each request against
the declarations that this page lists."""
PROTOCOLS: dict[str, tuple[str, Iterable[Declaration]]] = {
    "Vault and OpenBao": (
        "A refused field may have its default value. As in Vault, an undefined field causes a warning.",
        vault.DECLARATIONS,
    ),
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
