"""Converts a topology file to the cluster that `qkms-node init` bootstraps."""

from pathlib import Path
from typing import Any

import msgspec

from qkms import tls
from qkms.cli.parameters import describe_input
from qkms.fs.paths import configured_path
from qkms.sites import describe_grade
from qkms_node.config.fields import ConfigError
from qkms_node.config.qkd import SOURCE_FIELDS
from qkms_node.config.telemetry import TelemetrySection, check_telemetry
from qkms_node.setup.bootstrap import BootstrapFailed, ClusterSpec, InitialNode
from qkms_qkd.http.tls import read_ca
from qkms_qkd.topology import SettingsError, TopologyFile, read_topology
from qkms_qkd.topology.addresses import ETSI014_OFFSET, SKIP_OFFSET, parse_node_address
from qkms_qkd.topology.file import KmeSection, NodeSection
from qkms_qkd.topology.layout import analyse_topology, explain_unused_links, find_shared_kmes

_SUFFIXES = {"ca": "ca.pem", "certificate": "client.pem", "private_key": "client.key", "token_file": "token"}
"""The fields that name files, and how the names of their copies end."""


class _Copies:
    """The files that a topology names for one node. `files`: by their name in its folder."""

    def __init__(self, base: Path, node_id: str) -> None:
        self._base = base
        self._node_id = node_id
        self.files: dict[str, bytes] = {}

    def locate(self, text: str) -> Path:
        """Returns the file that a path in the topology means for this node. Raises ValueError."""
        return configured_path(self._base, text.replace("{node}", self._node_id))

    def add(self, at: str, section: dict[str, Any], prefix: str) -> None:
        """Reads the files that a section names, and makes it name their copies. Raises SettingsError."""
        for field in [field for field in _SUFFIXES if field in section]:
            name = f"{prefix}.{_SUFFIXES[field]}"
            try:
                self.files[name] = self.locate(section[field]).read_bytes()
            except OSError as error:
                raise SettingsError(
                    f"{at}.{field}", f"{error.filename} cannot be read: {error.strerror}"
                ) from None
            except ValueError as error:
                raise SettingsError(f"{at}.{field}", str(error)) from None
            section[field] = name


def read_spec(path: Path) -> tuple[TopologyFile, ClusterSpec]:
    """Reads the file and those that it names. Raises BootstrapFailed."""
    try:
        topology = read_topology(path)
        analysis = analyse_topology(topology)
        if analysis.grade is None:
            advice = 'add a link, make the nodes there witnesses, or set cluster.root_policy = "prefer_qkd"'
            reasons = "".join(f"\n  {reason}" for reason in explain_unused_links(topology))
            raise SettingsError("links", f"{describe_grade(analysis)} To get one, {advice}.{reasons}")
        for field, problem in find_shared_kmes(topology):
            raise SettingsError(field, problem)
        return topology, _build_spec(topology, path.parent)
    except ConfigError as error:
        raise BootstrapFailed(f"{describe_input(path)}: {error}") from None
    except SettingsError as error:
        name = describe_input(path)
        raise BootstrapFailed(f"{name}: {error.problem if error.field == name else error}") from None


def _build_spec(topology: TopologyFile, base: Path) -> ClusterSpec:
    nodes = [
        InitialNode(n.id, *parse_node_address(n.address), n.site, n.witness, n.sae_id) for n in topology.nodes
    ]
    copies = {node.id: _Copies(base, node.id) for node in topology.nodes}
    settings = {node.id: _build_settings(topology, node, copies[node.id]) for node in topology.nodes}
    files = {node_id: each.files for node_id, each in copies.items()}
    certified = {kme.id: kme.url for kme in topology.kmes if kme.ca is None}
    vendors = [kme.id for kme in topology.kmes if topology.explain_not_simulated(kme)]
    return ClusterSpec(
        topology.cluster.id, nodes, topology.trust_domain, {}, settings, files, certified, vendor_kmes=vendors
    )


def _build_settings(topology: TopologyFile, node: NodeSection, copies: _Copies) -> dict[str, dict[str, Any]]:
    cluster = topology.cluster
    links = [
        {"sites": topology.find_sites(link), "kmes": link.kmes} | ({"relays": link.relays} if link.relays else {})
        for link in topology.cluster_links
    ]
    settings: dict[str, dict[str, Any]] = {"cluster": {"links": links}, "root": {"policy": cluster.root_policy}}
    if cluster.preferred_site is not None:
        settings["cluster"]["preferred_site"] = cluster.preferred_site
    if kmes := [_build_source(topology, kme, copies) for kme in topology.list_kmes(node)]:
        shared = ("allow_relays", "allow_shared_kme", "max_stock_age_ms")
        settings["qkd"] = {name: getattr(cluster, name) for name in shared} | {"kmes": kmes}
    if node.site in (sites := topology.encryptor_sites) and not node.witness:
        own = InitialNode(node.id, *parse_node_address(node.address))
        settings["northbound"] = {
            "saes": [sae for patterns in sites.values() for sae in patterns],
            "sites": sites,
            "etsi014": {"listen": own.listen(ETSI014_OFFSET)},
            "skip": {"listen": own.listen(SKIP_OFFSET)},
        }
    return settings


def _build_source(topology: TopologyFile, kme: KmeSection, copies: _Copies) -> dict[str, Any]:
    """An entry of [[qkd.kmes]]. Fields with the same name in both files are passed on."""
    at = f"kmes[{topology.kmes.index(kme)}]"
    sae_of = {node.id: node.sae for node in topology.nodes}
    given = msgspec.to_builtins(kme)
    source: dict[str, Any] = {"kme_id": kme.id, "kme_url": kme.url} | {
        n: given[n] for n in (*SOURCE_FIELDS, "timeout_ms") if n in given
    }
    copies.add(at, source, kme.id)
    _check_tls_files(at, kme, copies)
    if kme.sae_ids:
        source["peer_ids"] = {sae_of[node]: name for node, name in kme.sae_ids.items()}
    _check_telemetry(at, kme, copies)
    for i, section in enumerate(source.get("telemetry", ())):
        copies.add(f"{at}.telemetry[{i}]", section, f"{kme.id}.telemetry-{i}")
        if "peers" in section:
            section["peers"] = [sae_of[node] for node in section["peers"]]
    return source


def _check_tls_files(at: str, kme: KmeSection, copies: _Copies) -> None:
    ca, certificate, key = (name and copies.locate(name) for name in (kme.ca, kme.certificate, kme.private_key))
    try:
        if trusted := ca or certificate:
            tls.client_context(
                [read_ca(trusted)], certificate or None, key or None, legacy_ciphers=kme.old_ciphers
            )
    except tls.TlsFilesError as error:
        raise SettingsError(at, str(error)) from None


def _check_telemetry(at: str, kme: KmeSection, copies: _Copies) -> None:
    def locate(_: type, text: object) -> Path:
        if not isinstance(text, str):
            raise TypeError("must be a path")
        return copies.locate(text)

    sections = []
    for i, section in enumerate(kme.telemetry):
        try:
            sections.append(msgspec.convert(section, TelemetrySection, dec_hook=locate))
        except msgspec.ValidationError as error:
            raise SettingsError(f"{at}.telemetry[{i}]", str(error)) from None
    check_telemetry(at, sections, has_status=True)
