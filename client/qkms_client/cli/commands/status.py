"""`qkms status` and `qkms root`: state of the nodes and of the root."""

import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from uuid import UUID

import click

from qkms_client.cli import options
from qkms_client.cli.commands.keys.tables import format_qber
from qkms_client.cli.failure import FAILED, UNAVAILABLE
from qkms_client.cli.options import Settings
from qkms_client.cli.output import Json, plain, print_json, table
from qkms_client.errors import QkmsError
from qkms_client.profile import Profile
from qkms_client.types import NodeStatus

EXPIRY_WARNING = timedelta(days=14)

RECHECK = timedelta(seconds=1)
"""Time after which nodes that name different leaders are asked again."""

Responses = Mapping[str, NodeStatus | QkmsError]

DIGEST_SHOWN = 12
"""Hexadecimal digits of a state digest to show: enough to compare two states at a glance."""


@click.command()
@options.common
def status(settings: Settings) -> None:
    """Show the state of every node.

    Each row is a node's own view: Raft role and term, ledger revision, state digest, root epoch. Nodes at
    the same revision must show the same digest. The exit code is 4 if no node responds, and 1 if the nodes
    form separate clusters.
    """
    with settings.client() as client:
        responses = client.status_of_all(timeout=settings.timeout)
        leaders = find_rival_leaders(responses, lambda: client.status_of_all(timeout=settings.timeout))
        _warn_about_expiry(client.profile)
    if settings.json:
        print_json({node: _status_json(response) for node, response in responses.items()})
    else:
        columns = ("node", "version", "role", "term", "revision", "digest", "root", "grade", "keys", "note")
        click.echo(table(columns, [_status_row(node, response) for node, response in responses.items()]))
    if leaders:
        click.echo(
            f"qkms: these nodes form separate clusters, led by {' and '.join(leaders)}. Stop the clients of the "
            "wrong one, back up its keys, and rebuild its nodes (docs/operate/troubleshooting.md)",
            err=True,
        )
        raise click.exceptions.Exit(FAILED)
    if all(isinstance(response, QkmsError) for response in responses.values()):
        raise click.exceptions.Exit(UNAVAILABLE)


@click.group()
@options.global_options
def root() -> None:
    """Show and rotate the root that wraps all keys."""


@root.command()
@click.option("--expected-epoch", type=click.IntRange(0), help="Refuse if a different epoch is active.")
@options.request_id
@options.common
def rotate(settings: Settings, expected_epoch: int | None, request_id: UUID | None) -> None:
    """Request a new root epoch, seeded from the quantum links.

    It becomes active once a quorum has confirmed it; see `qkms status`.
    """
    with settings.client() as client:
        rotation = client.rotate_root(expected_epoch=expected_epoch, request_id=request_id)
    if settings.json:
        print_json(rotation)
        return
    done = "was already requested with this request id" if rotation.replayed else "is requested"
    click.echo(f"a new root epoch after {rotation.expected_epoch} {done}; see qkms status")


@root.command("show")
@click.option("--node", help="Node to ask. Default: any.")
@options.common
def show_root(settings: Settings, node: str | None) -> None:
    """Show the root epochs in use, and how much each still wraps."""
    with settings.client() as client:
        status = client.status(node, timeout=settings.timeout)
    if settings.json:
        print_json(list(status.epoch_uses))
        return
    columns = ("epoch", "state", "grade", "versions", "sessions", "SAE keys", "recoverable", "QBER", "relays")
    rows = [
        (
            u.epoch,
            u.state.name,
            u.grade,
            u.version_count,
            u.session_count,
            u.sae_key_count,
            "yes" if u.recoverable else "no",
            format_qber(u.qber),
            ",".join(u.relays),
        )
        for u in status.epoch_uses
    ]
    click.echo(table(columns, rows))


def find_rival_leaders(responses: Responses, poll_again: Callable[[], Responses]) -> list[str]:
    """Returns the leaders if there are several that each have a quorum.

    One round of responses may straddle an election. But in one cluster, no quorum confirms a leader after another
    was seen in a later term.
    """
    first = _confirmed_leaders(responses, timedelta.max)
    if len(first) < 2:
        return []
    time.sleep(RECHECK.total_seconds())
    both = first & _confirmed_leaders(poll_again(), RECHECK)
    return sorted(leader for leader, _ in both) if len(both) > 1 else []


def _confirmed_leaders(responses: Responses, within: timedelta) -> set[tuple[str, int]]:
    headers = [
        response.header for response in responses.values() if isinstance(response, NodeStatus) and response.header
    ]
    return {
        (h.leader_id, h.term) for h in headers if h.leader_id and h.staleness is not None and h.staleness < within
    }


def _warn_about_expiry(profile: Profile) -> None:
    """Warns on stderr if the caller's certificate expires soon, because the cluster does not renew it."""
    left = profile.certificate_expires() - datetime.now(UTC)
    if timedelta() < left < EXPIRY_WARNING:
        click.echo(f"qkms: your certificate {profile.certificate} expires in {left.days} days; renew it", err=True)


def _status_json(response: NodeStatus | QkmsError) -> Json:
    if isinstance(response, QkmsError):
        return {"error": {"reason": response.reason, "message": response.message}}
    return plain(response)


def _status_row(node: str, response: NodeStatus | QkmsError) -> tuple[object, ...]:
    if isinstance(response, QkmsError):
        return (node, *[None] * 8, response)
    epoch = response.root.epoch if response.root is not None else None
    grade = response.root.grade if response.root is not None else None
    digest = response.state_digest.hex()[:DIGEST_SHOWN]
    role = response.role.name.lower()
    passed = response.root.relays if response.root is not None else ()
    relays = f"the root's QKD keys were relayed by {', '.join(passed)}" if passed else ""
    note = "; ".join(filter(None, (response.audit, response.seeding, relays, *response.warnings)))
    return (
        node,
        response.version,
        role,
        response.term,
        response.revision,
        digest,
        epoch,
        grade,
        response.key_count,
        note,
    )
