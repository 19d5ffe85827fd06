"""`qkms cluster add`: invites a new node, or one whose certificate has expired."""

from datetime import timedelta
from uuid import UUID

import click

from qkms.cli.parameters import Duration
from qkms.durations import describe_duration
from qkms.fs.pem import read_pem
from qkms.pki.renewal import issuer
from qkms.tls.node_identity import NotANode, node_certificate
from qkms_client.cli import options
from qkms_client.cli.commands.member_waiting import acts, no_wait, wait
from qkms_client.cli.effects import effects
from qkms_client.cli.options import Settings
from qkms_client.cli.output import plain, print_json
from qkms_client.profile import Profile
from qkms_client.types import Grade, MemberRole, NodeStatus
from qkms_client.types.invitation import Invitation


@click.command()
@click.argument("node_id")
@click.option("--raft-address", required=True, metavar="HOST:PORT", help="Address for other members.")
@click.option("--rpc-address", required=True, metavar="HOST:PORT", help="Address for clients.")
@click.option("--sae-id", help="SAE id of the node at the KMEs. Default: its node id.")
@click.option(
    "--token-ttl",
    type=Duration(1, 7 * 24 * 3600),
    default="1h",
    show_default=True,
    help="How long the token is valid.",
)
@click.option(
    "--server", metavar="HOST:PORT", help="The [enrol] listener for the new node. Default: as the nodes name it."
)
@no_wait
@options.request_id
@options.common
def add(
    settings: Settings,
    node_id: str,
    raft_address: str,
    rpc_address: str,
    sae_id: str | None,
    token_ttl: float,
    server: str | None,
    no_wait: bool,
    request_id: UUID | None,
) -> None:
    """Add a new node as a learner.

    Prints the command to run on the new node, and its one-time token, which is shown only once. Then waits
    until the leader has admitted the node; the token stays valid if that wait times out or is interrupted.

    For another token, run this command again; the node is added only once. A member whose certificate has expired
    rejoins in the same way.

    Refuses if no node has an [enrol] listener or the CA's key, unless you give --server or --no-wait.
    """
    effects().again = "run the same command again, without --request-id: only the last token is valid"
    with settings.client() as client:
        found = client.status_of_all()
        answers = [answer for answer in found.values() if isinstance(answer, NodeStatus)]
        at = next((node for node, a in found.items() if isinstance(a, NodeStatus) and a.enrol_address), "")
        if answers and not (at or server or no_wait):
            raise click.UsageError(
                f"no node can enrol {node_id}: add a section [enrol] to node.toml of a running node, or name a "
                "listener with --server"
            )
        if len(answers) == len(found) and not (server or no_wait or any(map(_may_sign, answers))):
            raise click.UsageError(
                f"no node can sign a certificate for {node_id}: add a section [ca] to a running node's node.toml, "
                "or say --no-wait if another CA signs it"
            )
        # Before the change: nothing may block between the response and the output of the token.
        fingerprint = ""
        if at and not server:
            server = next(a.enrol_address for a in answers if a.enrol_address)
            fingerprint = _ca_of(client.profile, at)
        invitation = client.add_member(
            node_id,
            raft_address,
            rpc_address,
            sae_id=sae_id,
            token_ttl=timedelta(seconds=token_ttl),
            request_id=request_id,
        )
        _show(settings, node_id, invitation, server, fingerprint or invitation.ca_fingerprint)
        effects().again = "the token above is valid; see qkms cluster members for the admission"
        if not settings.json and any(a.root is not None and a.root.grade.satisfies(Grade.QKD) for a in answers):
            click.echo(
                "This cluster's root needs QKD: add --kme-url https://HOST:PORT for the new node's own KME.",
                err=True,
            )
        if not no_wait:
            wait(client, settings, f"{node_id} to be admitted", lambda seen: acts(seen, node_id, *MemberRole))


def _show(settings: Settings, node_id: str, invitation: Invitation, server: str | None, fingerprint: str) -> None:
    """Prints the token. A replayed request has the same one: the cluster refuses its id with another."""
    token_ttl = invitation.ttl.total_seconds()
    if settings.json:
        print_json(
            {
                "member": plain(invitation.member),
                "token": invitation.token,
                "token_ttl": int(token_ttl),
                "ca_fingerprint": fingerprint,
                "server": server or "",
                "replayed": invitation.replayed,
                "request_id": invitation.request_id,
            }
        )
    else:
        click.echo(
            f"{node_id} can join within {describe_duration(token_ttl)}. "
            "Run this there, and paste the token when prompted:\n"
            f"  qkms-node join --token - --dir {node_id} \\\n"
            f"    --server {server or 'HOST:PORT (of a node with an [enrol] section)'} \\\n"
            f"    --ca-fingerprint {fingerprint}\n"
            f"The token: {invitation.token}"
        )


def _may_sign(status: NodeStatus) -> bool:
    return status.signs or not status.cluster_version  # older nodes do not say


def _ca_of(profile: Profile, node: str) -> str:
    """Fingerprint of the CA that issued a node's certificate: there are two while one replaces the other."""
    ca, timeout = read_pem(profile.ca), profile.attempt_timeout_s
    try:
        shown = node_certificate(
            profile.endpoints[node], ca, profile.certificate, profile.private_key, timeout, profile.proxy
        )
        return (issuer(shown.encode(), ca) or b"").hex()
    except NotANode:
        return ""
