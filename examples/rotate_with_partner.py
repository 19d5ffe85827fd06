"""Rotates a key that is shared with a partner, through a folder that both sides can read. Run it from cron.

    python examples/rotate_with_partner.py send a-to-b bank-b exchange/ --hours 24   # the side that encrypts
    python examples/rotate_with_partner.py receive a-to-b bank-a exchange/           # the side that decrypts

The sender writes its ticket to KEY.offer. The receiver writes its own to KEY.receipt once it can decrypt, and only
then does the sender activate the version. Each run takes the steps that are possible now. It reads them from the
cluster and the two files, so a run may be repeated or interrupted at any point. Each side also names itself in
KEY.send or KEY.receive, so that it cannot take the other role by mistake.
"""

import argparse
import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import NAMESPACE_URL, uuid4, uuid5

from qkms_client import Client, KeyVersion, VersionState
from qkms_client.errors import ActivationTooEarly, QkmsError

OVERDUE = timedelta(hours=1)


def send(kms: Client, key: str, partner: str, folder: Path, period: timedelta) -> None:
    """Offers a version when one is due, and activates it once the partner has confirmed it."""
    versions = kms.list_versions(key)
    staged = next((each for each in versions if each.state is VersionState.PRE_ACTIVATION), None)
    if staged is None:
        if any(each.state is VersionState.ACTIVE and each.partner and age(each) < period for each in versions):
            return
        # Runs that have seen the same versions send the same request, so only one of them draws a key.
        request_id = uuid5(NAMESPACE_URL, f"{partner}/{key}/{versions[-1].version if versions else 0}")
        staged = kms.stage_partner_version(key, partner, request_id=request_id).version
    if staged.partner is None:
        sys.exit(f"{staged.name} is staged, but not shared with {partner}; abort it")
    publish(folder / f"{key}.offer", staged.partner.ticket)
    receipt = read(folder / f"{key}.receipt")
    if receipt.startswith(f"qkt1:{staged.version}:"):
        activate(kms, staged, receipt)
    elif age(staged) > OVERDUE:
        sys.exit(f"{partner} has not confirmed {staged.name}; if it cannot use the ticket, abort that version")


def receive(kms: Client, key: str, partner: str, folder: Path) -> None:
    """Activates the offered version, and then confirms it."""
    if not (offer := read(folder / f"{key}.offer")):
        return
    if not offer.startswith("qkt1:"):
        sys.exit(f"{key}.offer is not a ticket; ask {partner} for it again")
    staging = kms.stage_partner_version(key, partner, ticket=offer)
    version = staging.version
    receipt = folder / f"{key}.receipt"
    if read(receipt) == staging.ticket:
        return
    if staging.skipped_count:
        skipped = f"{version.version - staging.skipped_count} to {version.version - 1}"
        print(f"{key} has skipped the versions {skipped}; ask whether {partner} has used them", file=sys.stderr)
    if version.state is VersionState.PRE_ACTIVATION:
        if not activate(kms, version, offer):
            return
    elif version.state not in (VersionState.ACTIVE, VersionState.DEACTIVATED):
        sys.exit(f"{version.name} is {version.state.name} and cannot decrypt; let {partner} abort its version")
    publish(receipt, staging.ticket)


def claim_role(kms: Client, role: str, key: str, partner: str, folder: Path) -> None:
    """Fails for a mistyped key or partner, and for the role of the other side."""
    if others := {each.partner.partner_id for each in kms.list_versions(key) if each.partner} - {partner}:
        sys.exit(f"{key} is shared with {others.pop()}, not with {partner}")
    side = f"{kms.profile.ca_fingerprint()} {partner}"
    other_role = "receive" if role == "send" else "send"
    if read(claim := folder / f"{key}.{other_role}") == side:
        sys.exit(f"this side runs {other_role} for {key}, so {partner} must run {role}; if not, delete {claim}")
    publish(folder / f"{key}.{role}", side)


def activate(kms: Client, version: KeyVersion, partners_ticket: str) -> bool:
    """Returns False if the key's max-staleness has not passed yet; a later run then tries again."""
    kms.validate_version(version, ticket=partners_ticket)
    try:
        kms.activate_version(version)
    except ActivationTooEarly:
        return False
    print(f"activated {version.name}")
    return True


def age(version: KeyVersion) -> timedelta:
    assert version.create_time is not None
    return datetime.now(UTC) - version.create_time


def read(path: Path) -> str:
    """Returns the ticket in a file, or an empty string if the folder has no such file yet."""
    with suppress(FileNotFoundError), path.open(encoding="ascii", errors="replace") as file:
        return file.read(1024).strip()
    return ""


def publish(path: Path, ticket: str) -> None:
    """Replaces a file atomically, so that the partner never reads half a ticket."""
    if read(path) != ticket:
        partial = path.with_name(f".{path.name}.{uuid4().hex}")
        partial.write_text(f"{ticket}\n", encoding="ascii")
        partial.replace(path)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("role", choices=("send", "receive"))
    parser.add_argument("key")
    parser.add_argument("partner")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--hours", type=float, default=24, help="age at which the sender replaces a version")
    given = parser.parse_args()
    try:
        given.folder.stat()  # a missing folder must not pass for one without an offer
        with Client.from_profile() as kms:
            claim_role(kms, given.role, given.key, given.partner, given.folder)
            if given.role == "send":
                send(kms, given.key, given.partner, given.folder, timedelta(hours=given.hours))
            else:
                receive(kms, given.key, given.partner, given.folder)
    except (QkmsError, OSError) as error:
        sys.exit(f"{given.key} was not rotated: {error}")


if __name__ == "__main__":
    main()
