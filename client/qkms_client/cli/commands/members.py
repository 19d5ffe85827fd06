"""`qkms cluster`: shows and changes the members of the cluster."""

from uuid import UUID

import click

from qkms_client.cli import options
from qkms_client.cli.commands.member_add import add
from qkms_client.cli.commands.member_waiting import acts, no_wait, wait
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json, table
from qkms_client.sync.client import Client
from qkms_client.types import Member, MemberRole


@click.group()
@options.in_front
def cluster() -> None:
    """Show, add, promote and remove members.

    A change is recorded at once, and the leader then carries it out. The command waits for that and shows
    what is holding it up. Ctrl-C stops the waiting, not the change.

    \b
    Examples:
      qkms cluster members
      qkms cluster add node-4 --raft-address 10.0.0.4:9101 --rpc-address 10.0.0.4:9201
      qkms cluster promote node-4
      qkms cluster remove node-1
    """


@cluster.command()
@click.option("--node", help="Node to ask. Default: the leader, which knows most.")
@options.common
def members(settings: Settings, node: str | None) -> None:
    """List the members and how far they are behind the leader.

    link: protection of the Raft traffic between the answering node and the member: TLS, or QKD keys in TLS.
    """
    with settings.client() as client:
        found = client.list_members(node)
    if settings.json:
        print_json(found)
        return
    columns = ("node", "role", "acting", "connected", "link", "behind", "root", "rpc", "raft", "trouble")
    click.echo(table(columns, [_row(member) for member in found]))


cluster.add_command(add)


@cluster.command()
@click.argument("node_id")
@no_wait
@options.request_id
@options.common
def promote(settings: Settings, node_id: str, no_wait: bool, request_id: UUID | None) -> None:
    """Make a learner a voter, once it has caught up."""
    with settings.client() as client:
        change = client.promote_member(node_id, request_id=request_id)
        if not no_wait:
            wait(
                client,
                settings,
                f"{node_id} to become a voter",
                lambda seen: acts(seen, node_id, MemberRole.VOTER),
            )
    _say(settings, change, f"{node_id} {'will become a voter' if no_wait else 'is a voter'}")


@cluster.command()
@click.argument("node_id")
@no_wait
@options.request_id
@options.common
def remove(settings: Settings, node_id: str, no_wait: bool, request_id: UUID | None) -> None:
    """Remove a member.

    A leader hands over leadership first. A new root epoch follows, which the removed member never sees.
    """
    with settings.client() as client:
        change = client.remove_member(node_id, request_id=request_id)
        if not no_wait:
            wait(client, settings, f"{node_id} to be removed", lambda seen: node_id not in seen)
    _say(settings, change, f"{node_id} {'will be removed' if no_wait else 'is no longer a member'}")


@cluster.command()
@click.argument("target", required=False)
@no_wait
@options.request_id
@options.common
def transfer(settings: Settings, target: str | None, no_wait: bool, request_id: UUID | None) -> None:
    """Transfer leadership to TARGET, or to any other voter."""
    with settings.client() as client:
        before = _leader(client)
        change = client.transfer_leadership(target, request_id=request_id)

        def done(_: dict[str, Member]) -> bool:
            leader = _leader(client)
            return leader == target if target else leader not in ("", before)

        if not no_wait:
            wait(client, settings, f"{target or 'another voter'} to lead", done)
        leader = _leader(client)
    _say(settings, change, f"{leader or 'no node'} leads")


def _leader(client: Client) -> str:
    header = client.status().header
    return header.leader_id if header is not None else ""


def _say(settings: Settings, change: object, text: str) -> None:
    if settings.json:
        print_json(change)
    else:
        click.echo(text)


def _link(member: Member) -> str | None:
    if member.qkd_sealed is None or not member.connected:
        return None
    return "TLS+QKD" if member.qkd_sealed else "TLS"


def _row(member: Member) -> tuple[object, ...]:
    role = member.role.name.lower() if member.role else "leaving"
    acting = member.acting_role.name.lower() if member.acting_role else None
    return (
        member.id,
        role,
        acting,
        "yes" if member.connected else "no",
        _link(member),
        member.behind,
        "yes" if member.holds_root else "no",
        member.rpc_address,
        member.raft_address,
        member.trouble,
    )
