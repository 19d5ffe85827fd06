"""Writes the configuration of a simulated node, as `qkms-node init` or `join` would."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from qkms.fs.atomic import replace_durably
from qkms.pki.authority import Authority
from qkms.pki.chains import to_pem
from qkms.pki.development import Identity, Material
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.qkd.plan import name_kme
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_chaos.simulation.system_calls import ROOT
from qkms_node.config import sections
from qkms_node.config.node import Config
from qkms_node.config.qkd import QkdSection, RootSection

CLUSTER_ID = "simulated"
OPERATOR = Identity("operator", "admin")
"""May do everything, by a rule of the configuration. Services get their permissions from the ledger."""
PASSPHRASE = b"correct horse battery staple"
RPC_PORT = 9201
ENROL_PORT = 9203
CRYPTO_PORT = 9204


def get_member(name: str) -> sections.Member:
    """The addresses of a machine."""
    return sections.Member(id=name, raft_address=f"{name}:9101", rpc_address=f"{name}:{RPC_PORT}", sae_id=name)


def get_enrol_address(name: str) -> str:
    """The address of a machine's enrolment listener, if the plan has logins."""
    return f"{name}:{ENROL_PORT}"


def name_settings_disk(name: str) -> str:
    """The disk with a machine's certificates and secrets, which no fault touches."""
    return f"{name}-etc"


def write_config(
    plan: Plan,
    name: str,
    members: Iterable[str],
    qkd: QkdSection | None,
    issued: Material,
    authority: Authority | None,
    joining: bool,
) -> Config:
    """Returns the configuration, and writes the files that it names. A node with a CA also accepts logins."""
    etc = Path(ROOT, name_settings_disk(name))
    me = get_member(name)
    tls = sections.TlsSection(ca=etc / "ca.pem", certificate=etc / "node.pem", private_key=etc / "node.key")
    for field in ("ca", "certificate", "private_key"):
        getattr(tls, field).write_bytes(getattr(issued, field).read_bytes())
    crypto = f"{name}:{CRYPTO_PORT}" if plan.crypto_port and name not in plan.topology.witnesses else None
    return Config(
        node=sections.NodeSection(id=name, data_dir=Path(ROOT, name, "data")),
        cluster=_build_cluster(plan.topology, list(members), joining),
        raft=sections.RaftSection(
            listen=me.raft_address,
            **({} if plan.default_timers else _fit_timers(plan)),
            snapshot_after_entries=plan.snapshot_after_entries,
            keep_entries=plan.keep_entries,
            link_keys="off",
        ),
        rpc=sections.RpcSection(listen=me.rpc_address, drain_ms=500, crypto_listen=crypto),
        tls=tls,
        enrol=sections.EnrolSection(listen=get_enrol_address(name)) if authority else None,
        ca=write_ca(name, authority) if authority else None,
        seal=_write_seal(plan, etc),
        qkd=qkd,
        root=RootSection(policy=plan.get_policy(name), rotation_period_ms=plan.root_period_ms),
        access=sections.AccessSection(
            rules=(sections.Rule(principals=(OPERATOR.uri,), actions=("*",), keys=("*",)),)
        ),
        audit=sections.AuditSection(rotate_bytes=16_384, anchor_every_ms=plan.anchor_every_ms),
        limits=sections.LimitsSection(default_max_staleness_ms=plan.max_staleness_ms),
    )


def declare_member(sites: Sites, name: str) -> sections.Member:
    """The addresses of a machine, with its site if that is declared."""
    site = None if sites.declared == "none" else sites.site_of[name]
    return replace(get_member(name), site=site, witness=name in sites.witnesses)


def declare_links(sites: Sites, members: Iterable[str]) -> tuple[sections.SiteLink, ...]:
    """The true links between the sites of these members."""
    return tuple(
        sections.SiteLink((a, b), (name_kme(sites, a, b), name_kme(sites, b, a)))
        for a, b in sites.list_links(members)
    )


def _build_cluster(sites: Sites, members: list[str], joining: bool) -> sections.ClusterSection:
    return sections.ClusterSection(
        id=CLUSTER_ID,
        members=tuple(declare_member(sites, name) for name in members),
        joining=joining,
        links=declare_links(sites, members) if sites.declared == "all" else None,
        preferred_site=sites.preferred if sites.preferred in sites.list_sites(members) else None,
    )


def _fit_timers(plan: Plan) -> dict[str, Any]:
    return {
        "heartbeat_ms": plan.heartbeat_ms,
        "election_timeout_min_ms": plan.election_timeout_ms,
        "election_timeout_max_ms": 3 * plan.election_timeout_ms,
        "leader_fallback_ms": 2 * plan.election_timeout_ms,
    }


def write_ca(name: str, authority: Authority) -> sections.CaSection:
    """Writes the files of a machine's intermediate CA. A running node loads them."""
    etc = Path(ROOT, name_settings_disk(name))
    section = sections.CaSection(key_file=etc / "ca.key", passphrase_file=etc / "ca.passphrase")
    replace_durably(etc / "ca.passphrase", PASSPHRASE)
    replace_durably(etc / "ca-chain.pem", to_pem(authority.chain))
    authority.save_key(etc / "ca.key", PASSPHRASE)
    return section


def _write_seal(plan: Plan, etc: Path) -> sections.SealSection:
    if plan.seal == "keyfile":
        return sections.SealSection(mode="keyfile", key_file=etc / "seal.key")
    if plan.seal == "peers":
        return sections.SealSection(mode="peers")
    secret_file = etc / "passphrase" if plan.seal == "passphrase" else None
    if secret_file is not None:
        secret_file.write_bytes(PASSPHRASE)
    return sections.SealSection(
        mode="passphrase", secret_file=secret_file, argon2_memory_kib=8 * 1024, argon2_passes=1, argon2_lanes=1
    )
