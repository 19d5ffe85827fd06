"""Generates the configuration of each member as a TOML table, and writes it.

The tables are pure functions of layout, network and overrides. An override is a table merged into the generated
one, field by field: a list replaces a list, and None removes a field or section.
"""

import secrets
import tomllib
from collections.abc import Iterable, Mapping
from itertools import permutations
from pathlib import Path
from typing import Any

import tomli_w

from qkms.fs import lookup
from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms_dev.cluster.frontends import integrations_table, write_aws_credentials
from qkms_dev.cluster.layout import OPERATOR, Layout, to_table
from qkms_dev.cluster.network import HOST, Network
from qkms_qkd.admission import MAX_STOCK_AGE_MS
from qkms_qkd.kme.config.settings import TlsSection
from qkms_qkd.topology.simulator import build_settings

Table = dict[str, object]
Overrides = Mapping[str, Mapping[str, object]]

# Overrides under this name apply to every node.
EVERY_NODE = "node"
EVERY_KME = "kme"

OPERATOR_IDENTITY = Identity("operator", OPERATOR)

SERVICE_ACTIONS = ["keys.*", "crypto.*", "sessions.*", "cluster.status", "links.list"]


# Two encryptors, for trying out the northbound listeners (docs/integrations/encryptors.md).
ENCRYPTORS = (Identity("sae", "a"), Identity("sae", "b"))
ENCRYPTOR_ACTIONS = ["northbound.draw", "northbound.collect"]


def node_table(layout: Layout, network: Network, node: str, tls: Material) -> Table:
    """The configuration for `qkms-node serve --config`."""
    topology = layout.topology
    ports = layout.node_ports[node]
    host = network.host(node)
    home = layout.home(node).absolute()
    table: Table = {
        "node": {"id": node, "data_dir": str(home / "data")},
        "cluster": _cluster_table(layout, network),
        "raft": {
            "listen": f"{host}:{ports.raft}",
            # The log stores one address per member for all nodes; a proxy between two nodes is configured here.
            "dial": {other: network.raft(node, other) for other in layout.nodes if other != node},
        },
        "rpc": {"listen": f"{host}:{ports.rpc}"},
        "tls": tls.table(),
        "seal": {"mode": "keyfile", "key_file": str(home / "seal.key")},
        "access": {
            "admin": [OPERATOR_IDENTITY.uri],
            "rules": [
                {
                    "principals": [Identity("service", each).uri for each in layout.services],
                    "actions": SERVICE_ACTIONS,
                    "keys": ["*"],
                },
                {"principals": [Identity("operator", "*").uri], "actions": ["*"], "keys": ["*"]},
                {
                    "principals": [each.uri for each in ENCRYPTORS],
                    "actions": ENCRYPTOR_ACTIONS,
                    "keys": [f"saePairs/{a.common_name}/{b.common_name}" for a, b in permutations(ENCRYPTORS, 2)],
                },
                {
                    "principals": [each.uri for each in ENCRYPTORS],
                    "actions": ["northbound.entropy"],
                    "keys": ["*"],
                },
            ],
        },
    }
    if node in layout.witnesses:
        return table
    table["enrol"] = {"listen": f"{host}:{ports.enrol}"}
    table["root"] = {"policy": topology.cluster.root_policy}
    if qkd := qkd_table(layout, network, node):
        table["qkd"] = qkd
    if crypto := crypto_address(layout, network, node):
        table["rpc"] = {"listen": f"{host}:{ports.rpc}", "crypto_listen": crypto}
    if ports.northbound:
        sites = layout.topology.encryptor_sites
        table["northbound"] = {
            "saes": [Identity("sae", "*").common_name, *(sae for patterns in sites.values() for sae in patterns)],
            **({"sites": sites} if sites else {}),
            "etsi014": {"listen": f"{host}:{ports.northbound}"},
            "skip": {"listen": f"{host}:{ports.northbound_skip}"},
        }
    if integrations := integrations_table(layout, network, node):
        table["integrations"] = integrations
    if node in signing_nodes(layout):
        table["ca"] = {"key_file": str(home / "ca.key"), "passphrase_file": str(home / "ca.passphrase")}
    return table


def _cluster_table(layout: Layout, network: Network) -> Table:
    topology = layout.topology
    members = [
        {
            "id": node,
            "raft_address": f"{network.host(node)}:{layout.node_ports[node].raft}",
            "rpc_address": network.rpc(node),
            "sae_id": node,
            **placement(layout, node),
        }
        for node in layout.nodes
    ]
    table: Table = {"id": topology.cluster.id, "members": members}
    if layout.declared:
        present = set(map(layout.site_of, layout.serving_nodes))
        table["links"] = [
            {"sites": sites, "kmes": link.kmes, "relays": link.relays}
            for link in topology.cluster_links
            if present.issuperset(sites := topology.find_sites(link))
        ]
        if topology.cluster.preferred_site:
            table["preferred_site"] = topology.cluster.preferred_site
    return table


def placement(layout: Layout, node: str) -> dict[str, Any]:
    """What the operator declares about a member: `site` and `witness`, where they differ from the defaults."""
    site = {"site": layout.site_of(node)} if layout.declared else {}
    return site | ({"witness": True} if node in layout.witnesses else {})


def qkd_table(layout: Layout, network: Network, node: str) -> Table:
    """The section [qkd] of a node; empty if it has no KME."""
    kmes = [
        {"kme_id": kme, "kme_url": f"https://{network.etsi014(node, kme)}"}
        | ({"protocol": "skip"} if layout.topology.get_kme(kme).protocol == "skip" else {})
        for kme in layout.kmes_of(node)
    ]
    if not kmes:
        return {}
    table: Table = dict(kmes[0]) if len(kmes) == 1 else {"kmes": kmes}
    if (max_stock_age_ms := layout.topology.cluster.max_stock_age_ms) != MAX_STOCK_AGE_MS:
        table["max_stock_age_ms"] = max_stock_age_ms
    return table | ({"allow_relays": True} if layout.topology.cluster.allow_relays else {})


def crypto_address(layout: Layout, network: Network, node: str) -> str:
    """The node's `rpc.crypto_listen`; empty if it has none."""
    ports = layout.node_ports[node]
    host = network.crypto_host(node)
    return f"{host}:{ports.crypto}" if host and ports.crypto and node not in layout.witnesses else ""


def signing_nodes(layout: Layout) -> tuple[str, ...]:
    """The nodes that hold the CA's key: two, in two sites if possible, so that one may be down."""
    first, *others = layout.serving_nodes
    site_of = layout.site_of
    return (first, *sorted(others, key=lambda node: site_of(node) == site_of(first))[:1])


def kme_table(layout: Layout, network: Network, kme: str, tls: Material) -> Table:
    """The configuration for `qkms-kme serve --config`: the topology's simulated KME, at the layout's addresses."""
    ports = layout.kme_ports[kme]
    host = network.host(kme)
    data_dir = str(layout.home(kme).absolute() / "data")
    settings = build_settings(
        layout.topology, kme, tls=TlsSection(**tls.table()), data_dir=data_dir, admins=[OPERATOR_IDENTITY.uri]
    )
    table = to_table(settings)
    table["kme"] |= {"listen": f"{host}:{ports.etsi014}", "link_listen": f"{host}:{ports.link}"}
    if settings.skip is not None:
        table["skip"]["listen"] = f"{host}:{ports.skip}"
    for link in table["links"]:
        link["peer_address"] = network.kme_link(kme, link["peer"])
    return table


def profile_table(nodes: Iterable[str], network: Network, tls: Material) -> Table:
    """The profile for the SDK and the `qkms` command line."""
    return {"endpoints": {node: network.rpc(node) for node in nodes}, **tls.table()}


def write_all(layout: Layout, network: Network, authority: DevelopmentPki, overrides: Overrides) -> None:
    """Writes certificates, the configuration of every initial node and KME, and the client profiles.

    A node that joins later writes its own (`qkms-node join`).
    """
    write_aws_credentials(layout)
    for name in layout.kme_ports:
        kme = kme_table(layout, network, name, _issued(authority, network, Identity("kme", name)))
        _write(layout.config(name), overlaid(kme, overrides, EVERY_KME, name))
    for name in layout.nodes:
        node = node_table(layout, network, name, _issued(authority, network, Identity("node", name)))
        _write(layout.config(name), overlaid(node, overrides, EVERY_NODE, name))
    for name in signing_nodes(layout):
        _hand_out_ca(layout.home(name), authority)
    _write(layout.profile, profile_table(layout.nodes, network, authority.issue(OPERATOR_IDENTITY)))
    for encryptor in ENCRYPTORS:
        authority.issue(encryptor)
    for service in layout.services:
        write_service_profile(layout, network, authority, service)


def write_service_profile(layout: Layout, network: Network, authority: DevelopmentPki, service: str) -> None:
    """Issues a service's certificate, and writes its profile."""
    tls = authority.issue(Identity("service", service))
    _write(layout.service_profile(service), profile_table(layout.serving_nodes, network, tls))


def _issued(authority: DevelopmentPki, network: Network, identity: Identity) -> Material:
    """Issues a member's certificate, valid for its own address and for the proxies in front of it."""
    return authority.issue(identity, addresses=tuple(dict.fromkeys((HOST, network.host(identity.name)))))


def overlay_file(path: Path, overrides: Overrides, *names: str) -> None:
    """Merges the overrides under `names` into an existing configuration file."""
    _write(path, overlaid(tomllib.loads(path.read_text()), overrides, *names))


def _hand_out_ca(home: Path, authority: DevelopmentPki) -> None:
    """Gives a signing node the CA's key, encrypted under a passphrase of that node."""
    passphrase = home / "ca.passphrase"
    if not lookup.exists(passphrase):
        passphrase.touch(mode=0o600)
        passphrase.write_text(secrets.token_urlsafe(32))
        authority.authority.save_key(home / "ca.key", passphrase.read_bytes())


def overlaid(table: Table, overrides: Overrides, *names: str) -> Table:
    """Merges the overrides under `names` into `table`, in that order."""
    for name in names:
        table = _merged(table, overrides.get(name, {}))
    return table


def _merged(base: Mapping[str, object], over: Mapping[str, object]) -> Table:
    merged = dict(base)
    for field, value in over.items():
        under = merged.get(field)
        if value is None:
            merged.pop(field, None)
        elif isinstance(value, Mapping) and isinstance(under, Mapping):
            merged[field] = _merged(under, value)
        else:
            merged[field] = value
    return merged


def _write(path: Path, table: Table) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(tomli_w.dumps(table))
