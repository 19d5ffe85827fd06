"""Reads a topology file and checks that its parts fit together. Every error names its field."""

import re
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from qkms.addresses import split_address
from qkms.key_ids import BASIC_NAME
from qkms_qkd.http.identity import normal_identity
from qkms_qkd.kme.config.toml_files import SettingsError, decode_toml, read_bytes
from qkms_qkd.plan.file import find_problems
from qkms_qkd.topology.addresses import (
    ETSI014_OFFSET,
    NODE_OFFSETS,
    SKIP_OFFSET,
    format_host,
    is_local,
    parse_ip,
    parse_kme_url,
    parse_node_address,
)
from qkms_qkd.topology.file import KME_FOLDER, KmeSection, LinkSection, TopologyFile
from qkms_qkd.topology.planning import build_plan, renumber_link

MAX_NODES = 9
MAX_SITES = 64
_FOLDERS = ("ca", "operator", KME_FOLDER)
"""What a cluster's folder has besides those of the nodes."""
_NAME = re.compile(BASIC_NAME)
_KME_NAME = re.compile(BASIC_NAME, re.IGNORECASE | re.ASCII)
_Problems = Iterator[tuple[str, str]]


class _Anything(msgspec.Struct):
    """Accepts every TOML document, so that only syntax errors are reported."""


def read_topology(path: str | Path) -> TopologyFile:
    """Reads a topology from a file, or from stdin for "-". Raises SettingsError."""
    return parse_topology(read_bytes(path))


def parse_topology(text: bytes) -> TopologyFile:
    """Parses a topology from TOML text (UTF-8). Raises SettingsError."""
    if not is_topology(text):
        decode_toml(text, _Anything)
        raise SettingsError("nodes", "is required in a topology file; qkms-kme example prints one to start from")
    topology = decode_toml(text, TopologyFile)
    for field, problem in _find_problems(topology):
        raise SettingsError(field, problem)
    return topology


def is_topology(text: bytes) -> bool:
    """Whether TOML text is meant as a topology file, and not as a plan or a network of KMEs."""
    try:
        return not {"nodes", "kmes"}.isdisjoint(tomllib.loads(text.decode()))
    except ValueError, RecursionError:
        return False


def _find_problems(topology: TopologyFile) -> _Problems:
    """Yields the problems of a topology. Take only the first: later checks assume that earlier ones passed."""
    sites = [site.id for site in topology.sites]
    if not 1 <= len(topology.nodes) <= MAX_NODES:
        yield "nodes", f"must list 1 to {MAX_NODES} nodes, not {len(topology.nodes)}"
    if len(sites) > MAX_SITES:
        yield "sites", f"must list at most {MAX_SITES} sites, not {len(sites)}"
    yield from _check_names("sites", sites)
    yield from _check_names("nodes", [node.id for node in topology.nodes])
    yield from _check_names("kmes", [kme.id for kme in topology.kmes])
    for i, node in enumerate(topology.nodes):
        yield from _check_reference(f"nodes[{i}].site", node.site, "sites", sites)
        if node.id in (*_FOLDERS, *(kme.id for kme in topology.kmes)):
            yield f"nodes[{i}].id", f"{node.id} is the name of a KME or of another folder; choose another id"
        if node.witness and node.sae_id is not None:
            yield f"nodes[{i}].sae_id", "has no effect, because a witness uses no KME; remove it"
        if node.sae in (other.sae for other in topology.nodes[:i]):
            yield f"nodes[{i}].sae_id", f"{node.sae!r} is the SAE id of an earlier node"
    yield from _check_cluster(topology)
    for i, kme in enumerate(topology.kmes):
        yield from _check_reference(f"kmes[{i}].site", kme.site, "sites", sites)
        yield from _check_kme(f"kmes[{i}]", kme, topology)
    for i, link in enumerate(topology.links):
        yield from _check_ends(f"links[{i}].kmes", link, topology.links[:i], topology)
        yield from _check_route(f"links[{i}]", link, topology)
    for i, kme in enumerate(topology.kmes):
        yield from _check_telemetry_peers(f"kmes[{i}].telemetry", kme, topology)
    yield from _check_addresses(topology)
    yield from _check_encryptors(topology)
    for field, problem in find_problems(build_plan(topology)):
        yield renumber_link(topology, field), problem


def _check_names(section: str, names: Sequence[str]) -> _Problems:
    for i, name in enumerate(names):
        yield from _check_name(f"{section}[{i}].id", name, is_kme=section == "kmes")
        if name.lower() in map(str.lower, names[:i]):  # some file systems would give both one folder
            yield f"{section}[{i}].id", f"{name!r} is listed twice"


def _check_name(field: str, name: str, *, is_kme: bool = False) -> _Problems:
    pattern, letters = (_KME_NAME, "A-Z a-z") if is_kme else (_NAME, "a-z")
    if not pattern.fullmatch(name):
        yield (
            field,
            f"must be 1 to 63 of {letters} 0-9 . _ - with a letter or digit at each end, not {name[:80]!r}",
        )


def _check_reference(field: str, name: str, kind: str, known: Sequence[str]) -> _Problems:
    if name not in known:
        yield field, f"{name[:80]!r} is not among the {kind}: {', '.join(known) or 'there are none'}"


def _check_cluster(topology: TopologyFile) -> _Problems:
    cluster = topology.cluster
    yield from _check_name("cluster.id", cluster.id)
    yield from _check_name("cluster.trust_domain", topology.trust_domain)
    leading = [site.id for site in topology.sites if topology.list_holders(site.id)]
    if not leading:
        yield "nodes", "all are witnesses; at least one must hold the root"
    if cluster.preferred_site is not None:
        kind = "sites with nodes that are no witnesses"
        yield from _check_reference("cluster.preferred_site", cluster.preferred_site, kind, leading)


def _check_kme(at: str, kme: KmeSection, topology: TopologyFile) -> _Problems:
    if (kme.certificate is None) != (kme.private_key is None):
        yield f"{at}.certificate", "certificate and private_key must be set together"
    for node in kme.sae_ids:
        yield from _check_peer(f"{at}.sae_ids", node, kme, topology)
    names = [kme.sae_ids.get(node.id, node.sae) for node in topology.nodes]
    for name in names:
        if names.count(name) > 1:
            yield f"{at}.sae_ids", f"{name!r} would be the SAE id of two nodes"
    for field, check in (("kme_identity", normal_identity), ("link_listen", split_address)):
        try:
            if (value := getattr(kme, field)) is not None:
                check(value)
        except ValueError as error:
            yield f"{at}.{field}", str(error)


def _check_peer(field: str, name: str, kme: KmeSection, topology: TopologyFile) -> _Problems:
    remote = [node.id for node in topology.nodes if node.site != kme.site and not node.witness]
    yield from _check_reference(field, name, "nodes of other sites that are no witnesses", remote)


def _check_telemetry_peers(at: str, kme: KmeSection, topology: TopologyFile) -> _Problems:
    """Checks `peers` in a KME's telemetry sections. Their other fields are node settings, which `init` checks."""
    named = [section.get("peers", []) for section in kme.telemetry]
    for i, peers in enumerate(named):
        if not isinstance(peers, list):
            yield f"{at}[{i}].peers", "must be a list of nodes"
        for name in peers:
            yield from _check_peer(f"{at}[{i}].peers", str(name), kme, topology)
    if not named or not all(named):
        return
    linked = {site for link in topology.cluster_links if kme.id in link.kmes for site in topology.find_sites(link)}
    for node in topology.nodes:
        if node.site in linked - {kme.site} and not node.witness and not any(node.id in peers for peers in named):
            yield at, f"no section applies to {node.id}, so its link would supply no keys; add it to peers"


def _check_addresses(topology: TopologyFile) -> _Problems:
    listeners: list[tuple[str, str, str, int]] = []
    try:
        for i, node in enumerate(topology.nodes):
            field = f"nodes[{i}].address"
            host, port = parse_node_address(node.address)
            has_encryptors = node.site in topology.encryptor_sites and not node.witness
            offsets = (*NODE_OFFSETS, ETSI014_OFFSET, SKIP_OFFSET) if has_encryptors else NODE_OFFSETS
            listeners += [(field, node.id, host, port + offset) for offset in offsets]
        is_one_machine = all(is_local(host) for _, _, host, _ in listeners)
        for i, kme in enumerate(topology.kmes):
            field = f"kmes[{i}].url"
            host, port = parse_kme_url(kme.url)
            # A vendor may serve several KMEs at one port, and each machine has its own loopback.
            if kme.ca is None and (is_one_machine or not is_local(host)):
                listeners.append((field, kme.id, host, port))
    except ValueError as error:
        yield field, str(error)
    taken: dict[str, str] = {}
    for field, name, host, port in listeners:
        ip = parse_ip(host)
        if ip is not None and ip.is_unspecified:
            yield field, f"must be the address to which others connect, not {host}"
        address = f"{format_host(str(ip or host).lower())}:{port}"
        if (other := taken.setdefault(address, name)) != name:
            yield field, f"{other} and {name} would both use {address}; choose another port"


def _check_ends(
    field: str, link: LinkSection, earlier: Sequence[LinkSection], topology: TopologyFile
) -> _Problems:
    for name in link.kmes:
        yield from _check_reference(field, name, "KMEs", [kme.id for kme in topology.kmes])
    sites = topology.find_sites(link)
    if sites[0] == sites[1]:
        yield field, f"both are in {sites[0]}; a link joins two sites"
    for other in earlier:
        if set(topology.find_sites(other)) == set(sites) and (shared := set(other.kmes) & set(link.kmes)):
            yield field, f"{min(shared)} already has a link between these sites; a second one needs its own KMEs"


def _check_route(at: str, link: LinkSection, topology: TopologyFile) -> _Problems:
    for name in link.relays:
        yield from _check_name(f"{at}.relays", name, is_kme=True)
        if (*link.kmes, *link.relays).count(name) > 1:
            yield f"{at}.relays", f"{name} is on the route twice"
    if link.km is not None:
        return
    if not link.relays:
        yield f"{at}.km", "is required"
    fibres = [frozenset(fibre.kmes) for fibre in topology.fibres]
    for hop in link.hops:
        if hop not in fibres:
            ends = " and ".join(sorted(hop))
            yield f"{at}.relays", f"no link joins {ends}; add it, or set km if the relays are a provider's"
    plain = LinkSection(kmes=link.kmes, relays=link.relays)
    for field in link.__struct_fields__:
        if getattr(link, field) != getattr(plain, field):
            yield f"{at}.{field}", "has no effect without km; set it for the links between the relays"


def _check_encryptors(topology: TopologyFile) -> _Problems:
    linked = [set(topology.find_sites(link)) for link in topology.cluster_links]
    site_of: dict[str, str] = {}
    for i, each in enumerate(topology.encryptors):
        if set(each.sites) not in linked:
            yield f"encryptors[{i}].sites", "must be two sites with nodes that one of the links joins"
        for site, sae in zip(each.sites, each.saes, strict=True):
            if site_of.setdefault(sae, site) != site:
                yield f"encryptors[{i}].saes", f"{sae!r} is in two sites; give each site its own pattern"
