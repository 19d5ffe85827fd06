"""`qkms root`: shows and rotates the root, and sets its policy."""

from dataclasses import replace
from uuid import UUID

import click

from qkms.cli.parameters import Name
from qkms.cli.verbs import VerbGroup
from qkms.sentences import capitalize, join_sentences
from qkms_client.cli import options
from qkms_client.cli.commands.keys.tables import format_qber
from qkms_client.cli.commands.qkd.sites.changing import change_topology, read_layout, yes_option
from qkms_client.cli.commands.qkd.sites.edits import Edit
from qkms_client.cli.commands.qkd.sites.tables import describe_policy
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import (
    Json,
    plain,
    plain_fields,
    print_json,
    print_lines,
    print_table,
    print_wrapped,
    warn,
)
from qkms_client.cli.waiting import wait_for
from qkms_client.descriptions.roots import (
    COLUMNS,
    LEGEND,
    describe_attempt,
    describe_exposed_keys,
    describe_hop,
    describe_path,
    describe_recovery_copy,
)
from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types import EpochUse, NodeStatus, RootEpoch, RootPolicy, Topology

LEADER_S = 2.0
"""How long `show` waits for the leader, once another node has responded."""


@click.group(cls=VerbGroup)
@options.global_options
def root() -> None:
    """Show and rotate the root that wraps all keys."""


@root.command()
@click.option("--expected-epoch", type=click.IntRange(0), help="Refuse if a different epoch is active.")
@click.option("--wait", is_flag=True, help="Wait until a new epoch is active, and show what holds it up.")
@options.request_id
@options.common
def rotate(settings: Settings, expected_epoch: int | None, wait: bool, request_id: UUID | None) -> None:
    """Request a new root epoch, seeded from the quantum links.

    It becomes active once a majority of the voters, witnesses aside, has confirmed it, in two sites if there are
    two; see `qkms status`.
    """
    with settings.client() as client:
        rotation = client.rotate_root(expected_epoch=expected_epoch, request_id=request_id)
        active = _wait_for_epoch(settings, client, rotation.expected_epoch) if wait else None
    if settings.json:
        print_json({**plain_fields(rotation), **({"root": active} if active else {})})
    elif active:
        click.echo(f"root epoch {active.epoch} is active, with grade {active.grade}; see qkms root show")
    else:
        done = "was already requested with this request id" if request_id and rotation.replayed else "is requested"
        click.echo(f"a new root epoch after {rotation.expected_epoch} {done}; see qkms status")


def _wait_for_epoch(settings: Settings, client: Client, after: int) -> RootEpoch:
    newer: list[RootEpoch] = []

    def poll() -> str | None:
        status = client.status()
        leader = status.header.leader_id if status.header else ""
        if leader != status.node_id and leader in client.addresses and _get_epoch(status) <= after:
            status = client.status(
                leader, timeout=client.profile.attempt_timeout_s
            )  # It knows what seeding lacks.
        if status.active_root is None or status.active_root.epoch <= after:
            return status.seeding
        newer.append(status.active_root)
        return None

    wait_for(settings, "a new root epoch", poll, "qkms status")
    return newer[0]


def _get_epoch(status: NodeStatus) -> int:
    return status.active_root.epoch if status.active_root else 0


@root.command()
@click.option("--node", help="Node to ask. Default: any.")
@options.common
def show(settings: Settings, node: str | None) -> None:
    """Show the root epochs in use, and the path of the active one.

    Each hop says how a node got the root: between sites under a QKD key and post-quantum key exchange (QKD+PQC),
    within a site under the latter alone (PQC). Each fact is measured (a KME reported it), declared (an operator
    stated it, see `qkms sites`) or unknown. What the next root waits for follows, and the keys that an older
    backup or recovery key has exposed.

    With --json, the active epoch also has `path`, `seeded_by` and `wrapped_for_recovery`.
    """
    with settings.client() as client:
        status = client.status(node, timeout=settings.timeout)
        waiting = "" if settings.json or status.active_root is None else _fetch_waiting(client, status)
    active = status.active_root
    attempt = "; ".join(filter(None, (describe_attempt(status), status.seeding)))
    if settings.json:
        print_json([_use_json(use, active) for use in status.epoch_uses])
        if active is None:
            warn(attempt)
        return
    columns = ("epoch", "state", "grade", "versions", "sessions", "SAE keys", "recoverable", "QBER", "relays")
    print_table(columns, map(_use_row, status.epoch_uses))
    print_lines("", describe_path(active) if active else attempt)
    if active and active.path:
        print_table(COLUMNS, map(describe_hop, active.path))
        click.echo(LEGEND)
    if waiting:
        print_wrapped("", waiting)
    if copy := describe_recovery_copy(status):
        print_lines("", copy)
    if keys := describe_exposed_keys(status):
        print_lines("", *keys)


def _fetch_waiting(client: Client, status: NodeStatus) -> str:
    """What the next root or the rewrapping waits for, which only the leader knows; empty: nothing."""
    leader = status.header.leader_id if status.header else ""
    if leader and leader != status.node_id:
        try:
            status = client.status(leader, timeout=LEADER_S)
        except QkmsError as error:
            return f"Only the leader {leader} knows whether a new root waits, and it cannot be asked: {error}"
    delays = (
        join_sentences((each.statement, *map(capitalize, each.details)))
        for each in status.findings
        if each.code == "root-waiting"
    )
    reason = next(delays, status.seeding)
    return f"{status.node_id} reports: {reason}" if reason else ""


def _use_json(use: EpochUse, active: RootEpoch | None) -> Json:
    names = ("path", "seeded_by", "wrapped_for_recovery") if active and active.epoch == use.epoch else ()
    return {**plain_fields(use), **{name: plain(getattr(active, name)) for name in names}}


def _use_row(use: EpochUse) -> tuple[object, ...]:
    return (
        use.epoch,
        use.state.name,
        use.grade,
        use.version_count,
        use.session_count,
        use.sae_key_count,
        "yes" if use.recoverable else "no",
        format_qber(use.qber),
        ",".join(use.relays),
    )


@root.command()
@click.argument("name", type=Name(["require_qkd", "prefer_qkd", "pqc_only"]), required=False)
@click.option("--from-nodes", is_flag=True, help="Follow the strictest root.policy in the voters' node.toml.")
@yes_option
@options.request_id
@options.common
def policy(settings: Settings, name: str | None, from_nodes: bool, yes: bool, request_id: UUID | None) -> None:
    """Show or set the root policy of the whole cluster.

    The policy holds whichever node leads, and takes precedence over root.policy in node.toml. A change after
    which the root has a lower grade, or cannot reach a site, asks for confirmation.

    \b
    require_qkd  seed a root only if QKD links reach every site with voters
    prefer_qkd   fall back to grade PQC if a root is needed while QKD fails
    pqc_only     never ask a KME; roots have grade PQC
    """
    if name and from_nodes:
        raise click.UsageError("give either a policy or --from-nodes")
    if not (name or from_nodes):
        with settings.client() as client:
            topology, _ = read_layout(client)
        if settings.json:
            print_json({"root_policy": topology.root_policy, "declared": bool(topology.declared.root_policy)})
        else:
            click.echo(describe_policy(topology))
        return

    def edit(topology: Topology) -> Edit:
        wanted = RootPolicy[name.upper()] if name else RootPolicy.UNSPECIFIED
        return Edit(
            replace(topology.declared, root_policy=wanted), f"the root policy is {name or 'up to the nodes'}"
        )

    change_topology(settings, ("policy", name), edit, yes=yes, request_id=request_id)
