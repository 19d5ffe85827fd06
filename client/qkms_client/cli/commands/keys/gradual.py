"""`qkms keys rotate --gradual`: begins a rotation, and waits until the next version is published."""

from uuid import UUID

import click

from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json
from qkms_client.cli.waiting import wait_for
from qkms_client.errors import KeyDeleted, KeyNotFound
from qkms_client.types import KeyState, VersionState


def rotate_gradually(settings: Settings, key: str, expected_primary: int | None, request_id: UUID | None) -> None:
    """Returns once `qkms jwks` has the next version, so that a script can publish it next."""
    with settings.client() as client:
        begun = current = client.begin_rotation(
            key, expected_primary_version=expected_primary, request_id=request_id
        )

        def poll() -> str | None:
            nonlocal current
            try:
                staged = client.list_versions(key, states=[VersionState.PRE_ACTIVATION])
                current = client.get_key(key)
            except KeyDeleted, KeyNotFound:
                if not begun.replayed:
                    raise
                return None
            if begun.replayed and (current.state is not KeyState.ENABLED or not current.next_rotation_time):
                return None  # a later change has ended this rotation
            is_published = any(one.staging and one.staging.validate_time for one in staged)
            return None if is_published or current.primary_version != begun.primary_version else ""

        see = f"`qkms keys versions {begun.key_id}`, and key.rotation_waits in the leader's log"
        wait_for(settings, "the next version", poll, see, "the rotation has begun")
    if settings.json:
        print_json(current)
    elif begun.replayed and current is begun:
        click.echo(f"{begun.name}: this request has begun a rotation before; the key was deleted since")
    elif current.primary_version != begun.primary_version or not (
        current.next_rotation_time and current.staged_version
    ):
        click.echo(f"{current.name}: the primary version is {current.primary_version}")
    else:
        click.echo(
            f"{current.name}: version {current.staged_version} is published, and becomes primary at "
            f"{current.next_rotation_time:%Y-%m-%d %H:%M:%S} UTC"
        )
