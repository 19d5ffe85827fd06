"""Describes key versions in words, for the `qkms` command and the console."""

from collections.abc import Callable
from datetime import UTC, datetime

from qkms_client.types import Grade, KeyVersion, VersionFormat, VersionState
from qkms_client.types.algorithms import ENCRYPTION, MACS, SIGNATURES

FormatTime = Callable[[datetime], str]


def write_full_note(version: KeyVersion, format_time: FormatTime) -> str:
    """The note, with what has its own column in the wide table and must not be missed."""
    verb = "erased" if version.state is VersionState.DESTROYED else "to be erased"
    erased = version.destroy_time and f"{verb} {format_time(version.destroy_time)}"
    return "; ".join(
        part for part in (erased, version.relayed and "relayed", write_note(version, format_time)) if part
    )


def write_note(version: KeyVersion, format_time: FormatTime) -> str:
    """Ends with the root of an imported or classical version, which its grade does not show, and any partner."""
    is_shown = version.grade in (Grade.IMPORTED, Grade.CLASSICAL) and version.state is not VersionState.DESTROYED
    protection = f"stored under a {version.protection_grade} root" if is_shown and version.protection_grade else ""
    partner = version.partner
    shared = f"shared with {partner.partner_id}" if partner else ""
    is_current = version.state in (VersionState.PRE_ACTIVATION, VersionState.ACTIVE)
    ticket = f"ticket {partner.ticket}" if partner and is_current else ""
    return "; ".join(filter(None, (_describe_state(version, format_time), protection, shared, ticket)))


def _describe_state(version: KeyVersion, format_time: FormatTime) -> str:
    """How many nodes have unwrapped a staged version, why one was aborted, or a format other than native."""
    staging = version.staging
    if staging is not None and version.state is VersionState.PRE_ACTIVATION:
        confirmed = f"confirmed by {len(staging.confirmed)} of {len(staging.voters)}"
        if staging.validate_time is None:
            return confirmed
        after = staging.activate_after_time
        waits = f", waits until {format_time(after)}" if after and after > datetime.now(UTC) else ""
        return f"{confirmed}, validated{waits}"
    if staging is not None and staging.rejected:
        return "; ".join(f"{node}: {why}" for node, why in staging.rejected.items())
    return version.reason or ("Vault's format" if version.format is VersionFormat.VAULT else "")


def describe_loss(algorithm: str) -> str:
    """Says what the destruction of a version means for what it has made."""
    if algorithm in MACS:
        return "its MACs cannot be verified, and an index made with it cannot be searched"
    if algorithm in SIGNATURES - ENCRYPTION:
        return "only a saved copy of its public key verifies its signatures"
    return "whatever it protects is lost, including encrypted backups of your data"
