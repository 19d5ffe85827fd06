"""`qkms seal` and `qkms unseal`, for one node or all nodes."""

from collections.abc import Callable, Iterable
from contextlib import suppress

import click

from qkms.errors import InvalidInput
from qkms.fs.passphrases import (
    list_unseal_attempts,
)
from qkms_client.cli import options
from qkms_client.cli.clients.command_client import CommandClient
from qkms_client.cli.clients.holders import (
    drop_unreachable,
    list_holders,
    list_omitted,
)
from qkms_client.cli.files import secrets
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNAVAILABLE, exit_code
from qkms_client.cli.printing.output import plain, print_json, print_table, warn
from qkms_client.errors import OutcomeUnknown, QkmsError, Retryable, SealUnusable, Unavailable, UnsealRejected
from qkms_client.sync.client import Client
from qkms_client.types import SealStatus

Response = SealStatus | QkmsError
_PINNED = "your profile has pin_endpoints and lacks it; put its address there, or use another profile"


@click.command()
@click.option("--node", help="The node to seal.")
@click.option(
    "--all",
    "everywhere",
    is_flag=True,
    help="Seal every member but the witnesses; no key can then be used.",
)
@click.option(
    "--even-if-last", is_flag=True, help="In mode peers: seal the node even if no other one holds the root."
)
@options.common
def seal(settings: Settings, node: str | None, everywhere: bool, even_if_last: bool) -> None:
    """Seal a node: wipe its roots and keys from memory.

    The node stays sealed across restarts until you unseal it. It keeps replicating, and refuses calls that
    need a key with SEALED. Sealing needs no quorum.

    With --all, the exit code is 4 if a member does not respond, or if a profile with pin_endpoints lacks it.
    """
    omissions: list[str] = []
    with settings.client() as client:
        responses: dict[str, Response] = {}
        nodes = _nodes(settings, client, node, everywhere, omissions.append)
        for each in nodes:
            try:
                responses[each] = client.seal(each, even_if_last=even_if_last, timeout=_limit(settings, client))
            except QkmsError as error:
                responses[each] = error
        if everywhere and client.profile.pin_endpoints:  # otherwise, only members without a root are omitted
            for member in list_omitted(client, nodes, settings.timeout):
                responses[member.id] = Unavailable(_PINNED)
    for each, response in responses.items():
        if everywhere and isinstance(response, Retryable | OutcomeUnknown):
            advice = "" if each in client.endpoints else "; if it runs, put its address into your profile"
            warn(f"{each} MAY STILL SERVE KEYS{advice}")
    for omission in omissions:
        warn(omission)
    _show(settings, responses)
    if omissions:
        raise click.exceptions.Exit(UNAVAILABLE)


@click.command(cls=secrets.SecretCommand)
@click.option("--node", help="The node to unseal.")
@click.option("--all", "everywhere", is_flag=True, help="Unseal every sealed member, with the same secret.")
@click.option(
    "--secret-file",
    type=options.FileName(),
    metavar="FILE",
    help='Read the passphrase or PIN from the first line of FILE, or all of a binary FILE; "-" for stdin.',
)
@options.common
def unseal(settings: Settings, node: str | None, everywhere: bool, secret_file: str | None) -> None:
    """Unseal a node: load the roots from its root store.

    Asks for the passphrase or PIN if the node needs one. If the node has no root store yet, the passphrase
    becomes the one that protects it.

    With --all, a PIN that fails at one node goes to no other, because tokens lock after a few wrong attempts.
    """
    with settings.client() as client:
        nodes = _nodes(settings, client, node, everywhere)
        if everywhere:
            _warn_not_unsealed(client, nodes, settings.timeout)
            nodes = drop_unreachable(client, nodes, settings.timeout, "may still be sealed")
        seals = _fetch_seals(client, nodes, _limit(settings, client))
        content = _read_secret(seals.values(), secret_file)
        attempts = {each: _list_attempts(content, seals.get(each)) for each in nodes}
        responses: dict[str, Response] = {}
        failed_pins: dict[bytes, str] = {}
        for each in nodes:
            failed = failed_pins if _may_ask_token(seals.get(each)) else {}
            try:
                responses[each] = _unseal(client, each, attempts[each], failed, settings.timeout)
            except QkmsError as error:
                responses[each] = error
    _show(settings, responses)


def _nodes(
    settings: Settings,
    client: CommandClient,
    node: str | None,
    everywhere: bool,
    report: Callable[[str], None] = warn,
) -> list[str]:
    if (node is None) != everywhere:
        raise click.UsageError("give either --node NODE or --all")
    return [node] if node is not None else list_holders(client, settings.timeout, report)


def _warn_not_unsealed(client: Client, nodes: list[str], timeout: float | None) -> None:
    for member in list_omitted(client, nodes, timeout):
        if client.profile.pin_endpoints:
            warn(f"{member.id} may still be sealed: {_PINNED}")
        elif not member.joined:  # a new node joins only once it is unsealed
            warn(f"{member.id} may still be sealed: it has not joined yet; run qkms unseal --node {member.id}")


def _limit(settings: Settings, client: Client) -> float:
    return settings.timeout or client.profile.attempt_timeout_s


def _fetch_seals(client: Client, nodes: list[str], limit: float) -> dict[str, SealStatus]:
    seals = {}
    for node in nodes:
        with suppress(QkmsError):
            if status := client.status(node, timeout=limit).seal:
                seals[node] = status
    return seals


def _read_secret(seals: Iterable[SealStatus], source: str | None) -> bytes:
    waiting = [status for status in seals if (status.sealed or status.reason) and status.needs_secret]
    if source is None and not waiting:
        return b""
    if any(status.mode == "passphrase" and not status.stored for status in waiting):
        return secrets.read_new_passphrase(source)
    what = "PIN" if waiting and all(status.mode == "pkcs11" for status in waiting) else "Passphrase"
    return secrets.read_secret(source, what)


def _list_attempts(content: bytes, status: SealStatus | None) -> list[bytes]:
    stored = status is not None and status.mode == "passphrase" and status.stored
    try:
        return list_unseal_attempts(content, stored_passphrase=stored) if content else [b""]
    except InvalidInput as error:
        raise click.UsageError(str(error)) from None


def _may_ask_token(status: SealStatus | None) -> bool:
    return status is None or (status.mode == "pkcs11" and (status.sealed or bool(status.reason)))


def _unseal(
    client: Client, node: str, attempts: list[bytes], failed: dict[bytes, str], timeout: float | None
) -> SealStatus:
    """Tries the forms of a secret. `failed`: those that must not be sent again, with the node that got them."""
    refusal = UnsealRejected(
        f"the PIN was not sent to {node}, because it failed at {failed.get(attempts[0])} and tokens lock after a "
        f"few wrong attempts; if it is right for this node, run qkms unseal --node {node}"
    )
    for secret in attempts:
        if secret and secret in failed:
            continue
        try:
            return client.unseal(node, secret, timeout=timeout)
        except UnsealRejected as error:
            failed[secret] = node
            refusal = error
        except OutcomeUnknown, SealUnusable:  # the token may have counted a wrong attempt
            failed.update(dict.fromkeys(attempts, node))
            raise
    raise refusal


def _show(settings: Settings, responses: dict[str, Response]) -> None:
    failures = [response for response in responses.values() if isinstance(response, QkmsError)]
    if settings.json:
        print_json(
            {
                node: {"error": {"reason": a.reason, "message": a.message}}
                if isinstance(a, QkmsError)
                else plain(a)
                for node, a in responses.items()
            }
        )
    else:
        rows = [
            (node, None, None, a) if isinstance(a, QkmsError) else (node, a.mode, _word(a), a.reason)
            for node, a in responses.items()
        ]
        print_table(("node", "mode", "state", "note"), rows)
    if failures:
        raise click.exceptions.Exit(exit_code(failures[0]))


def _word(status: SealStatus) -> str:
    return "sealed" if status.sealed else "open"
