"""`qkms cluster can-restart`: the one check that operators, the playbook and the chart's script make."""

from collections.abc import Iterator
from datetime import UTC, datetime

import click

from qkms.oldest_release import OLDEST, OLDEST_RELEASE, describe_too_old, is_old_release
from qkms_client.cli import options
from qkms_client.cli.commands.cluster.status import fetch_links, poll_nodes
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import REFUSED, UNAVAILABLE
from qkms_client.cli.printing.output import print_json, print_lines
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import Verdict, judge
from qkms_client.verdict.members import Survey, awaits_restore, survey
from qkms_client.verdict.rejoining import LinkReports, is_out, list_link_obstacles, list_start_obstacles

_NO_ANSWER = "no node gives its status; check your profile and the network with `qkms status`"


@click.command("can-restart")
@click.argument("node_id", metavar="ID")
@click.option(
    "--requires-qkd",
    is_flag=True,
    help="The node's edited node.toml sets raft.link_keys to require_qkd, which the cluster does not know yet.",
)
@click.option("--ignore-links", is_flag=True, help="Accept that the node may stay out until its QKD links work.")
@click.option("--accept-outage", is_flag=True, help="Accept that a cluster of one or two voters stops meanwhile.")
@options.common
def can_restart(
    settings: Settings, node_id: str, requires_qkd: bool, ignore_links: bool, accept_outage: bool
) -> None:
    """Ask whether the cluster can spare a node, and it could rejoin.

    Run it before each restart or upgrade of a node. The cluster must be able to take a node failure, and the node
    must be able to open its roots again. Where raft.link_keys is require_qkd, both ends of each of its links must
    report that they would get a QKD key now. A node that is down has nothing to lose, nor has a cluster that
    awaits its restore. A cluster before 0.13.0 gets a no, because it must upgrade to that release first.

    The exit code is 0 only for yes. It is 3 for no, and 4 if no node responds.

    \b
    Examples:
      qkms cluster can-restart node-1
    """
    with settings.client() as client:
        earlier, responses = poll_nodes(client, settings.timeout)
        links = None if ignore_links else fetch_links(client, responses, settings.timeout)
    found = survey(responses)
    verdict = judge(responses, datetime.now(UTC), Caller(), earlier=earlier)
    reasons = (
        list(_list_reasons(found, verdict, links, node_id, requires_qkd, accept_outage)) if found else [_NO_ANSWER]
    )
    if settings.json:
        print_json({"node_id": node_id, "can_restart": not reasons, "reasons": reasons})
    elif reasons:
        print_lines(*(f"qkms: do not restart {node_id}: {reason}" for reason in reasons), err=True)
    else:
        print_lines(f"{node_id} can be restarted")
    if reasons:
        raise click.exceptions.Exit(REFUSED if found else UNAVAILABLE)


def _list_reasons(
    found: Survey,
    verdict: Verdict,
    links: LinkReports | None,
    node: str,
    will_require: bool,
    accepts_outage: bool = False,
) -> Iterator[str]:
    if all(member.id != node for member in found.members):
        yield f"it is no member of {found.reference.cluster_id}; check the id and your profile"
        return
    if older := [each for each, status in found.statuses.items() if is_old_release(status.version)]:
        yield describe_too_old(older[0])
        return
    if found.reference.active_root and found.reference.cluster_version < OLDEST:
        yield f"the upgrade to {OLDEST_RELEASE} is unfinished. Upgrade or start the nodes that `qkms status` names"
        return
    if awaits_restore(found.reference) or (verdict.writes and is_out(found, node)):
        return
    voters = [member for member in found.members if member.voter]
    if len(voters) < 3:
        if not accepts_outage and any(member.id == node for member in voters):
            yield "with fewer than three voters, a restart stops the cluster. Accept that with --accept-outage"
    elif not verdict.node_failures:
        absent = ", ".join(
            member.id for member in voters if not (member.votes and (member.serves or member.witness))
        )
        cause = f"it already lacks {absent}" if absent else verdict.summary
        yield f"the cluster cannot spare {node}, because {cause}. Repair what `qkms status` names"
    yield from list_start_obstacles(found, node)
    if links is not None and (causes := list(list_link_obstacles(found, links, node, will_require=will_require))):
        yield (
            f"it may not rejoin, because raft.link_keys requires QKD keys, and {'; and '.join(causes)}. Repair "
            "what `qkms links` names, or accept that risk with --ignore-links"
        )
