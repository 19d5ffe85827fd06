"""What an operator does after `qkms cluster add` or `replace`, by the new member's place in the topology."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types import Grade, Member, MemberRole, NodeStatus, ReplacementStep, RootPolicy, Topology


def list_join_steps(client: Client, member: Member, statuses: Sequence[NodeStatus]) -> Iterator[str]:
    """Yields what the printed `qkms-node join` needs besides, and what follows it."""
    newest = max(statuses, key=lambda status: status.revision, default=None)
    if newest is not None and any(each.id == member.id and each.joined for each in newest.members):
        yield f"{member.id} is already a member, so the command only gives it a new key and certificate."
        yield f"Use its present folder as --dir. Under systemd, use sudo and --dir /etc/qkms/{member.id}."
        return
    yield from _list_root_steps(client, member, statuses)
    if member.role is MemberRole.LEARNER:
        yield f"To make it a voter once it runs: qkms cluster promote {member.id}"


def list_successor_steps(client: Client, step: ReplacementStep, statuses: Sequence[NodeStatus]) -> Iterator[str]:
    """Yields what the `qkms-node join` of a successor needs besides."""
    new = step.successor
    old = step.predecessor
    if old is not None and "kme" in old.duties and new.site in ("", old.site):
        yield f"It inherits the KME of {old.id}; for another one, add --kme-url https://HOST:PORT."
    else:
        yield from _list_root_steps(client, new, statuses)


def _list_root_steps(client: Client, member: Member, statuses: Sequence[NodeStatus]) -> Iterator[str]:
    topology = None
    if member.site and not member.witness:
        with suppress(QkmsError):
            topology = client.get_topology(timeout=client.profile.attempt_timeout_s)
    if member.witness:
        yield "A witness needs no KME and no link: it votes, and never holds a root."
    elif topology and any(member.id in site.node_ids for site in topology.declared.sites):
        yield from _list_site_steps(topology, member)
    elif any(status.active_root and status.active_root.grade.satisfies(Grade.QKD) for status in statuses):
        yield "This cluster's root needs QKD: add --kme-url https://HOST:PORT for the new node's own KME."


def _list_site_steps(topology: Topology, member: Member) -> Iterator[str]:
    if topology.root_policy is RootPolicy.PQC_ONLY:
        return
    here = member.site
    holders = {site.id: sorted({*site.node_ids} - {*topology.witnesses, member.id}) for site in topology.sites}
    kmes = sorted({link.kme_ids[link.sites.index(here)] for link in topology.links if here in link.sites})
    urls = " ".join(f"--kme-url {kme}=https://HOST:PORT" for kme in kmes) or "--kme-url https://HOST:PORT"
    if holders.get(here):
        yield f"It gets the root from {' or '.join(holders[here])} in site {here}, without QKD."
        if kmes:
            yield f"So that it can use the site's links too, add {urls}"
    elif kmes or topology.declared.links is None:
        yield f"It gets the root over a QKD link: add {urls} for the KME at site {here}."
    else:
        others = [site for site, nodes in holders.items() if nodes]
        other = others[0] if len(others) == 1 else "SITE"
        yield f"No QKD link reaches site {here}. Declare one before the node joins, with the KME at each end:"
        yield f"  qkms sites link {other} {here} --kme {other}=KME --kme {here}=KME"
        yield f"Then add {urls} to the join command, for the KME at site {here}."
