"""Shows where a command sends a secret that opens roots, and asks before that may cross between sites.

Such a secret travels under TLS alone. Sent from another site, it ends the protection of QKD for every root that it
opens, and no node can see that. A client cannot tell where it runs either, unless its profile says so.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from qkms_client.cli.asking.confirmation import confirm
from qkms_client.cli.clients.command_client import CommandClient
from qkms_client.cli.clients.holders import list_holders, uses_qkd
from qkms_client.cli.printing.output import print_lines
from qkms_client.flows.cluster.local_node import explain_no_failover

_ADVICE = "use the profile of your site, or name a node there with --node"


def choose_recipient(client: CommandClient, node: str | None, secret: str, timeout: float | None) -> str:
    """Returns `node`, or else the first in the profile's site, once `announce` has passed."""
    node = node or client.choose_local_node(list_holders(client, timeout))
    announce(client, node, secret, timeout)
    return node


@contextmanager
def pin_with_qkd(
    client: CommandClient, node: str | None, secret: str, timeout: float | None, *, quiet: bool = False
) -> Iterator[str | None]:
    """Like `choose_recipient`, but yields None if any node will do: none is named, and no root has QKD."""
    local = None if node else client.find_local_node(timeout)
    if chosen := node or local:
        announce(client, chosen, secret, timeout, quiet=quiet)
    with explain_no_failover(local):
        yield chosen


def announce(client: CommandClient, node: str, secret: str, timeout: float | None, *, quiet: bool = False) -> None:
    """Names the node and its site on stderr, unless `quiet`. If `secret` may leave a site with QKD, asks on a
    terminal, and warns in a script. Raises click.UsageError if the user declines.
    """
    route = client.describe_route(node, timeout)
    if route.is_refused:
        return
    place = f"{node} in site {route.node_site}" if route.node_site else node
    stays = bool(route.own_site) and route.node_site == route.own_site
    if stays or not (uses_qkd(client, timeout) if route.uses_qkd is None else route.uses_qkd):
        if not quiet:
            print_lines(f"sending {secret} to {place}", err=True)
        return
    own = f"your profile is for site {route.own_site}" if route.own_site else "your profile names no site"
    confirm(
        f"sending {secret} to {place} under TLS alone, and {own}. Unless this machine is in that node's site, "
        "QKD then no longer protects the roots",
        _ADVICE,
        is_deliberate=True,
    )
