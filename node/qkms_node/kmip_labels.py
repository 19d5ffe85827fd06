"""The labels that make a key a KMIP object, as far as they matter outside the KMIP frontend. Pure."""

from collections.abc import Mapping

from qkms_node.errors import QkmsError

PREFIX = "kmip-"
"""Begins the key_id of every object."""
OWNED = {"kmip": "object"}
NAME, REPLACES = "kmip-name", "kmip-replaces"
ACTIVATED, DEACTIVATED = "kmip-activated", "kmip-deactivated"
LABEL_CHARACTERS = 63
MAX_NAME = 8 * LABEL_CHARACTERS


def require_active_object(key_id: str, labels: Mapping[str, str], number: int, now_s: float) -> None:
    """Refuses to protect data with a KMIP object that is Pre-Active or revoked. Raises QkmsError.

    The ledger knows no activation date, and before cluster version 6 it could not deactivate a version.
    """
    if number != 1 or not key_id.startswith(PREFIX) or not OWNED.items() <= labels.items():
        return
    if DEACTIVATED in labels:
        raise QkmsError(
            "VERSION_DISABLED", f"{key_id} was revoked over KMIP: it only decrypts", state="DEACTIVATED"
        )
    activated = labels.get(ACTIVATED, "")
    if not (activated.isdecimal() and 0 < int(activated) <= now_s):
        raise QkmsError("VERSION_STAGED", f"{key_id} is Pre-Active; activate it over KMIP first")


def select_name(name: str) -> dict[str, str]:
    """Returns labels that every object with this name has. An object with a longer name may have them too."""
    return OWNED | split_text(NAME, name[:MAX_NAME])


def read_name(labels: Mapping[str, str]) -> str:
    """Returns the whole name; empty if there is none."""
    return join_text(NAME, labels)


def split_text(label: str, text: str) -> dict[str, str]:
    """Spreads a text over numbered labels."""
    starts = range(0, len(text), LABEL_CHARACTERS)
    return {f"{label}-{number}": text[at : at + LABEL_CHARACTERS] for number, at in enumerate(starts)}


def join_text(label: str, labels: Mapping[str, str]) -> str:
    """The inverse of `split_text`."""
    return "".join(labels.get(f"{label}-{number}", "") for number in range(len(labels)))
