"""QKD links of a running cluster: as seen by a node, and as used by another client of the same KME."""

from qkms_client import types
from qkms_dev.cluster.waits import NotYet
from qkms_dev.cluster.world import World
from qkms_node.config.node import load
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.link import Link
from qkms_qkd.links.factory import LinkSource, open_link


def link_of(world: World, node: str, peer: str) -> types.Link:
    """The link as `node` sees it. Raises NotYet if it reports none."""
    found = {link.peer_node_id: link for link in world.observer.links(node)}
    if peer not in found:
        raise NotYet(f"{node} shows no link to {peer}")
    return found[peer]


def open_beside(world: World, node: str, peer: str) -> Link:
    """Opens a separate link from `node` to `peer` over the node's KME."""
    config = load(world.cluster.layout.config(node))
    assert config.qkd is not None
    [kme] = config.qkd.sources
    assert kme.kme_url is not None
    source = LinkSource(
        protocol="etsi014",
        kme_id=kme.kme_id,
        location=kme.kme_url,
        tls=TlsFiles(config.tls.ca, config.tls.certificate, config.tls.private_key),
        timeout_s=60.0,
        kme_identity=f"spiffe://{config.tls.trust_domain}/kme/{kme.kme_id}",
    )
    return open_link(source, node, peer)
