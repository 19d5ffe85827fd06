"""Creates the shares for `qkms recovery init`, and gets them to the operator.

A replacement that stops halfway leaves the cluster without shares, and so without backups. Shares that are made
but reach nobody are worse still. So the command resists an interruption only if the shares go into files, and
those files do not depend on the terminal.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import click

from qkms.cli.exits import stdout_is_closed
from qkms.cli.signals import survive_interruption
from qkms_client.cli.effects import effects
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json, print_lines, warn
from qkms_client.cli.output_files import Outputs
from qkms_client.cli.secret_route import pin_with_qkd
from qkms_client.errors import OutcomeUnknown, QkmsError
from qkms_client.types.roots import MAY_BE_REMOVED, RecoveryShares


def create_shares(
    settings: Settings, count: int, threshold: int, replace: str | None, folder: Path | None, node: str | None
) -> None:
    """Sets a new recovery key, and writes its shares into the folder, or prints them."""
    if folder is None and stdout_is_closed():
        raise click.UsageError("stdout is closed, so the shares would be lost; give --out-dir")
    made = None
    try:
        with _supervise(replace, is_durable=folder is not None) as progress, Outputs() as outputs:
            # Temporary targets: the final names contain the set id.
            files = [outputs.file(folder / f".share-{n}") for n in range(1, count + 1)] if folder else []
            with (
                settings.client() as client,
                pin_with_qkd(client, node, "the recovery secret", settings.timeout) as chosen,
            ):
                made = client.init_recovery(
                    count, threshold, replace=replace, node=chosen, progress=progress, timeout=settings.timeout
                )
            for number, file in enumerate(files, start=1):
                file.target = file.target.with_name(f"recovery-{made.set_id}-{number}.txt")
                file.write(_format_share(made, number).encode())
        if made.warning:
            _tell(f"qkms: warning: {made.warning}")
        if not files:
            _print_shares(made, as_json=settings.json)
            return
    except OSError:
        if made is not None:
            _tell(
                "qkms: the new recovery key is in place, but its shares are lost; run init again with --replace "
                f"{made.set_id}"
            )
        raise
    effects().retry_advice = f"nothing; the shares are in {folder}"
    names = [click.format_filename(file.target) for file in files]
    if settings.json:
        print_json({"set_id": made.set_id, "threshold": made.threshold, "files": names})
    else:
        click.echo("\n".join(names))


@contextmanager
def _supervise(replace: str | None, *, is_durable: bool) -> Iterator[Callable[[str], None]]:
    """Yields the callback for the wait for a root, and explains what a failure leaves behind."""
    doubt = f"set {replace} may be removed already, and no backup is made without shares"
    advice = f"{doubt}; run this command again now"
    protection = ExitStack()

    def explain() -> None:
        _tell(f"qkms: warning: {doubt}, so this goes on; press Ctrl-C again to stop anyway")

    def show_waiting(reason: str) -> None:
        if replace and is_durable:
            protection.enter_context(survive_interruption(explain))
        _tell(f"waiting for a root for the recovery secret: {reason}")

    try:
        with protection:
            yield show_waiting
    except OutcomeUnknown:
        effects().retry_advice = (
            "the shares are lost in either case: see `qkms recovery show`, then run init again with --replace "
            "for the set that it shows"
        )
        raise
    except QkmsError as error:
        if MAY_BE_REMOVED in error.metadata:
            warn(advice)
        raise
    except KeyboardInterrupt:
        if replace and effects().last:
            warn(advice)
        raise


def _tell(line: str) -> None:
    """Prints on stderr, unless the terminal is gone."""
    with suppress(OSError):
        print_lines(line, err=True)


def _format_share(made: RecoveryShares, number: int) -> str:
    head = f"share {number} of {len(made.texts)} of recovery set {made.set_id}; any {made.threshold} open the root"
    return f"# {head}\n{made.texts[number - 1]}\n"


def _print_shares(made: RecoveryShares, *, as_json: bool) -> None:
    if as_json:
        print_json({"set_id": made.set_id, "threshold": made.threshold, "shares": list(made.texts)})
    else:
        for number in range(1, len(made.texts) + 1):
            click.echo(_format_share(made, number))
