"""`qkms keys delete`, `stage`, `validate`, `activate`, `abort`, `compromise`: the lifecycle of keys."""

from pathlib import Path
from uuid import UUID

import click

from qkms.fs import lookup
from qkms.fs.bounded import read_file
from qkms_client.cli import options
from qkms_client.cli.commands.keys.tables import show_key, show_versions
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, print_lines, warn

_version = click.argument("version", type=click.IntRange(1))
_reason = click.option("--reason", default="", help="Reason to store with the version; up to 256 characters.")
_MAX_TICKET_BYTES = 1024


def _read_ticket(given: str | None) -> str | None:
    """Returns the content if `given` names a file. A file must hold a whole ticket, so that no secret is sent."""
    if not given or given.startswith("qkt1:"):
        return given
    if not (given.startswith(("./", "../", "~/")) or given.endswith(".txt") or lookup.is_visible(given)):
        return given
    try:
        text = read_file(Path(given), _MAX_TICKET_BYTES).decode("utf-8-sig", "replace").strip()
    except OSError as error:
        raise click.UsageError(f"--ticket: the file {given} cannot be read: {error.strerror or error}") from None
    if not text.startswith("qkt1:"):
        raise click.UsageError(f"--ticket: the file {given} holds no ticket in UTF-8; give a bare key_ID itself")
    return text


@click.command()
@click.argument("key")
@click.option("--etag", default="", help="Refuse if the key's current etag is a different one.")
@options.request_id
@options.common
def delete(settings: Settings, key: str, etag: str, request_id: UUID | None) -> None:
    """Delete a key whose versions are all destroyed.

    Its name cannot be used again. `erase` also destroys the versions.
    """
    with settings.client() as client:
        show_key(settings, client.delete_key(key, etag=etag, request_id=request_id))


@click.command()
@click.argument("key")
@click.option(
    "--partner",
    metavar="ID",
    help="Take a QKD key from the link to this partner, and print the ticket with which it gets the same one.",
)
@click.option(
    "--ticket",
    help="With --partner: take the key that the partner drew, by its ticket, a file with it, or its key_ID.",
)
@options.request_id
@options.common
def stage(settings: Settings, key: str, partner: str | None, ticket: str | None, request_id: UUID | None) -> None:
    """Create a version that is not used before its activation.

    Every node unwraps it in advance.

    \b
    Example; `activate` reports if it is still too early:
      qkms keys create orders
      qkms keys stage orders
      qkms keys validate orders 2
      qkms keys activate orders 2
    """
    if partner is None and ticket is not None:
        raise click.UsageError("--ticket needs --partner")
    with settings.client() as client:
        if partner is None:
            show_versions(settings, [client.stage_version(key, request_id=request_id)], single=True)
            return
        done = client.stage_partner_version(key, partner, ticket=_read_ticket(ticket), request_id=request_id)
    version = done.version
    if done.skipped_count:
        last = version.version - 1
        first = version.version - done.skipped_count
        numbers = f"version {last}" if first == last else f"versions {first} to {last}"
        warn(
            f"{key} has skipped {numbers}. That is harmless after an abort or a restore at {partner}; "
            "otherwise a ticket was missed, and what it protects cannot be decrypted here"
        )
    if settings.json:
        print_json(done)
    elif done.already_staged:
        click.echo(f"nothing changed: this QKD key is {version.name} already, which is {version.state.name}")
    elif ticket is not None:
        click.echo(f"staged {version.name}; validate it, then activate it")
        print_lines(f"once it is active, confirm that to {partner} with this ticket: {done.ticket}", err=True)
    else:
        print_lines(f"staged {version.name}; send this ticket to {partner}", err=True)
        print_lines(done.ticket)


@click.command()
@click.argument("key")
@_version
@click.option(
    "--ticket",
    help="For a shared key: the ticket that the partner shows for its version, or a file with it. "
    "Refuse if ours is a different one.",
)
@options.request_id
@options.common
def validate(settings: Settings, key: str, version: int, ticket: str | None, request_id: UUID | None) -> None:
    """Mark a staged version as valid.

    A quorum of nodes must have unwrapped it.
    """
    with settings.client() as client:
        done = client.validate_version(key, version, ticket=_read_ticket(ticket), request_id=request_id)
    show_versions(settings, [done], single=True)
    if done.partner and ticket is None:
        warn(f"it was not checked that {done.partner.partner_id} has the same version; --ticket does that")


@click.command()
@click.argument("key")
@_version
@click.option(
    "--expected-primary-version",
    type=click.IntRange(0),
    help="Refuse if a different version is primary. Default: the current one.",
)
@click.option(
    "--immediately", is_flag=True, help="In an emergency: do not wait for the lead time or max-staleness."
)
@options.request_id
@options.common
def activate(
    settings: Settings,
    key: str,
    version: int,
    expected_primary_version: int | None,
    immediately: bool,
    request_id: UUID | None,
) -> None:
    """Make a validated version the primary one.

    Older versions still decrypt. Refused until the key's max-staleness has passed since staging, and its lead
    time since validation.
    """
    with settings.client() as client:
        done = client.activate_version(
            key,
            version,
            expected_primary_version=expected_primary_version,
            immediately=immediately,
            request_id=request_id,
        )
    if settings.json:
        print_json(done)
        return
    state = "was already the primary version" if done.already_active else "is the primary version"
    click.echo(f"version {done.version.version} of {done.key.name} {state}")


@click.command()
@click.argument("key")
@_version
@_reason
@options.request_id
@options.common
def abort(settings: Settings, key: str, version: int, reason: str, request_id: UUID | None) -> None:
    """Abandon a staged version and destroy it immediately."""
    with settings.client() as client:
        done = client.abort_version(key, version, reason=reason, request_id=request_id)
    show_versions(settings, [done], single=True)


@click.command()
@click.argument("key")
@_version
@_reason
@options.request_id
@options.common
def compromise(settings: Settings, key: str, version: int, reason: str, request_id: UUID | None) -> None:
    """Mark a version as compromised, permanently.

    It no longer encrypts or signs, and decrypts only if the key has --allow-compromised-decrypt. If it was
    the primary version, rotate the key.
    """
    with settings.client() as client:
        done = client.compromise_version(key, version, reason=reason, request_id=request_id)
    show_versions(settings, [done], single=True)


LIFECYCLE = (
    delete,
    stage,
    validate,
    activate,
    abort,
    compromise,
)
