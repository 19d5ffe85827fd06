"""`qkms recovery`: recovery shares, which recover the root when no node can."""

from contextlib import ExitStack
from pathlib import Path

import click

from qkms.cli.parameters import DiskPath
from qkms.cli.signals import survive_interrupt
from qkms_client.cli import options, secrets
from qkms_client.cli.effects import effects
from qkms_client.cli.failure import exit_code, explanation
from qkms_client.cli.holders import drop_unreachable, list_holders, uses_qkd
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json, print_lines, warn
from qkms_client.cli.output_files import FileOutput, Outputs
from qkms_client.cli.secret_route import announce, pin_with_qkd
from qkms_client.errors import OutcomeUnknown, QkmsError
from qkms_client.types.roots import MAY_BE_REMOVED, RecoveryShares


@click.group()
@options.global_options
def recovery() -> None:
    """Manage the recovery key and its shares.

    A threshold of the shares recovers the root when no node holds it.
    """


@recovery.command()
@click.option(
    "--shares", type=click.IntRange(2, 255), default=5, show_default=True, help="Number of shares to make."
)
@click.option(
    "--threshold", type=click.IntRange(2, 255), default=3, show_default=True, help="Number of shares needed."
)
@click.option("--replace", metavar="SET", help="Set id of the current shares, which stop working.")
@click.option(
    "--out-dir",
    type=DiskPath(file_okay=False, exists=True),
    help="Write each share to its own file in this folder. Default: print them.",
)
@click.option("--node", help="Node in your site that gets the recovery secret. Default: the profile's first.")
@options.common
def init(
    settings: Settings, shares: int, threshold: int, replace: str | None, out_dir: Path | None, node: str | None
) -> None:
    """Create a recovery key and split it into shares.

    The shares are shown once and stored nowhere. Give each to a different person or safe: anyone
    with enough of them can unwrap every key.

    With QKD, a secret from the shares protects backups and the ledger's copy of each root. It needs a root that no
    earlier shares open. So this may remove the current set, and wait for a new root: for --timeout, or 60 seconds.
    During that wait, only a second Ctrl-C stops a replacement. If it is interrupted, run it again.

    That secret goes to one node, under TLS alone, so run this in that node's site. The command names both, and
    asks first unless your profile is for that site.
    """
    if threshold > shares:
        raise click.UsageError(f"--threshold {threshold} is more than --shares {shares}")
    protection = ExitStack()

    def show_waiting(reason: str) -> None:
        if replace:
            warning = f"set {replace} may be removed already, so this goes on; press Ctrl-C again to stop anyway"
            protection.enter_context(survive_interrupt(lambda: warn(warning)))
        print_lines(f"waiting for a root for the recovery secret: {reason}", err=True)

    with protection, Outputs() as outputs, settings.client() as client:
        # Temporary targets: the final names contain the set id, which the cluster assigns.
        files = [outputs.file(out_dir / f".share-{n}") for n in range(1, shares + 1)] if out_dir else []
        try:
            with pin_with_qkd(client, node, "the recovery secret", settings.timeout) as chosen:
                made = client.init_recovery(
                    shares,
                    threshold,
                    replace=replace,
                    node=chosen,
                    progress=show_waiting,
                    timeout=settings.timeout,
                )
        except OutcomeUnknown:
            effects().retry_advice = (
                "the shares are lost in either case: see `qkms recovery show`, then run init again with --replace "
                "for the set that it shows"
            )
            raise
        except QkmsError as error:
            if MAY_BE_REMOVED in error.metadata:
                warn(f"set {replace} may be removed already, which `qkms status` shows; run this command again")
            raise
        if made.warning:
            warn(made.warning)
        try:
            _write_shares(settings, made, files)
        except OSError:
            click.echo(
                "qkms: the new recovery key is in place, but its shares are lost; run init again with --replace "
                f"{made.set_id}",
                err=True,
            )
            raise


@recovery.command()
@options.common
def show(settings: Settings) -> None:
    """Show the current set of shares and the root epochs it can recover."""
    with settings.client() as client:
        known = client.get_recovery()
    if settings.json:
        print_json(known)
    elif not known.set_id:
        click.echo("there is no recovery key; create one with qkms recovery init")
    else:
        epochs = ", ".join(map(str, known.epochs)) or "none yet"
        click.echo(
            f"set {known.set_id}: any {known.threshold} of {known.share_count} shares open root epochs {epochs}"
        )


@recovery.command()
@secrets.share_files
@options.common
def verify(settings: Settings, share_files: tuple[str, ...]) -> None:
    """Test shares: show the root epochs that they would recover."""
    texts = secrets.read_shares(share_files)
    with settings.client() as client:
        epochs = client.verify_recovery(texts)
    if settings.json:
        print_json({"epochs": list(epochs)})
    else:
        click.echo(f"the shares open root epochs {', '.join(map(str, epochs)) or 'none'}")


@recovery.command("open")
@secrets.share_files
@click.option(
    "--node",
    "nodes",
    multiple=True,
    help="Send the root to this node; may be repeated. Default: the profile's first; without QKD, all.",
)
@options.common
def open_(settings: Settings, share_files: tuple[str, ...], nodes: tuple[str, ...]) -> None:
    """Recover the root from shares and send it to the nodes.

    The root is encrypted for each node. Nodes must be running and unsealed. One node is enough: it passes the
    root on to the others. QKD does not protect the way to that node, so choose one in your site.
    """
    texts = secrets.read_shares(share_files)
    recovered: dict[str, list[int]] = {}
    failures: list[QkmsError] = []
    with settings.client() as client:
        holders = [] if nodes else list_holders(client, settings.timeout)
        if holders and uses_qkd(client, settings.timeout):
            holders = [client.choose_local_node(holders)]
        chosen = nodes or drop_unreachable(client, holders, settings.timeout, "is left out")
        for node in chosen:  # all first: to decline must mean that nothing was sent
            announce(client, node, "the roots", settings.timeout)
        for node in chosen:
            try:
                recovered[node] = list(client.open_recovery(node, texts, timeout=settings.timeout))
            except QkmsError as error:
                failures.append(error)
                click.echo(f"{node}: {explanation(error)}", err=True)
    if settings.json:
        print_json(recovered)
    else:
        for node, epochs in recovered.items():
            click.echo(f"{node} holds root epochs {', '.join(map(str, epochs))}")
    if not recovered:
        if len(holders) == 1:
            click.echo(f"qkms: only {holders[0]} was asked; name another node in your site with --node", err=True)
        raise click.exceptions.Exit(exit_code(failures[0]))


def _write_shares(settings: Settings, made: RecoveryShares, files: list[FileOutput]) -> None:
    heads = [
        f"share {number} of {len(made.texts)} of recovery set {made.set_id}; any {made.threshold} open the root"
        for number in range(1, len(made.texts) + 1)
    ]
    if files:
        for number, (file, head, text) in enumerate(zip(files, heads, made.texts, strict=True), start=1):
            file.target = file.target.with_name(f"recovery-{made.set_id}-{number}.txt")
            file.write(f"# {head}\n{text}\n".encode())
        names = [click.format_filename(file.target) for file in files]
        if settings.json:
            print_json({"set_id": made.set_id, "threshold": made.threshold, "files": names})
        else:
            click.echo("\n".join(names))
    elif settings.json:
        print_json({"set_id": made.set_id, "threshold": made.threshold, "shares": list(made.texts)})
    else:
        for head, text in zip(heads, made.texts, strict=True):
            click.echo(f"# {head}\n{text}\n")
