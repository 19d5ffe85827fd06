"""`qkms keys erase`: ends all use of a key, and has the cluster erase it."""

from datetime import timedelta
from uuid import UUID

import click

from qkms_client.cli import options
from qkms_client.cli.asking.periods import Period, confirm_grace
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json
from qkms_client.types import Key


@click.command()
@click.argument("key")
@click.option(
    "--grace",
    type=Period(0, options.MAX_UINT32),
    help="Time during which `restore` can undo it, such as 7d. Default: 1d, unless the cluster sets another. "
    "0: immediately.",
)
@click.option("--yes", is_flag=True, help="Accept a --grace under a day without asking.")
@options.request_id
@options.common
def erase(settings: Settings, key: str, grace: float | None, yes: bool, request_id: UUID | None) -> None:
    """Erase a whole key, with all its versions.

    All use of the key ends at once. After the grace period, the cluster erases its versions and reserves its name.
    Everything encrypted with it is then unreadable, also in your backups. Only `qkms backup recover` can bring the
    key back, while a backup of the cluster has it. Repeating the command changes nothing.

    \b
    Example:
      qkms keys create customer-7
      qkms keys erase customer-7 --grace 7d

    You need permission for keys.disable, keys.destroy and keys.delete, and for keys.abort if a version is staged.
    """
    confirm_grace(grace, f"every version of {key}", yes=yes)
    delay = None if grace is None else timedelta(seconds=grace)
    with settings.client() as client:
        done = client.erase_key(key, grace=delay, request_id=request_id)
    if settings.json:
        print_json(done)
    else:
        click.echo(_describe(done, is_final=grace == 0))


def _describe(key: Key, *, is_final: bool) -> str:
    if key.erase_time is None or is_final:
        return f"{key.name} is erased"
    return (
        f"{key.name} is disabled, and will be erased at {key.erase_time.isoformat(timespec='seconds')}; "
        f"until then, qkms keys restore {key.key_id} undoes it"
    )
