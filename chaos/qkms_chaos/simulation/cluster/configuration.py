"""Writes the configuration of a simulated node, as `qkms-node init` or `join` would."""

from collections.abc import Iterable
from pathlib import Path

from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.pki import issue
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.system_calls import ROOT
from qkms_node.config import sections
from qkms_node.config.node import Config
from qkms_node.config.qkd import QkdSection, RootSection

OPERATOR = Identity("operator", "admin")
"""May do everything, by a rule of the configuration. Services get their permissions from the ledger."""
PASSPHRASE = b"correct horse battery staple"


def get_member(name: str) -> sections.Member:
    """The addresses of a machine."""
    return sections.Member(id=name, raft_address=f"{name}:9101", rpc_address=f"{name}:9201", sae_id=name)


def name_settings_disk(name: str) -> str:
    """The disk with a machine's certificates and secrets, which no fault touches."""
    return f"{name}-etc"


def write_config(plan: Plan, name: str, members: Iterable[str], qkd: QkdSection | None, joining: bool) -> Config:
    """Returns the configuration, and writes the files that it names."""
    etc, me, issued = Path(ROOT, name_settings_disk(name)), get_member(name), issue(Identity("node", name))
    tls = sections.TlsSection(ca=etc / "ca.pem", certificate=etc / "node.pem", private_key=etc / "node.key")
    for field in ("ca", "certificate", "private_key"):
        getattr(tls, field).write_bytes(getattr(issued, field).read_bytes())
    return Config(
        node=sections.NodeSection(id=name, data_dir=Path(ROOT, name, "data")),
        cluster=sections.ClusterSection(id="simulated", members=tuple(map(get_member, members)), joining=joining),
        raft=sections.RaftSection(
            listen=me.raft_address,
            heartbeat_ms=plan.heartbeat_ms,
            election_timeout_min_ms=plan.election_timeout_ms,
            election_timeout_max_ms=3 * plan.election_timeout_ms,
            leader_fallback_ms=2 * plan.election_timeout_ms,
            snapshot_after_entries=plan.snapshot_after_entries,
            keep_entries=plan.keep_entries,
            link_keys="off",
        ),
        rpc=sections.RpcSection(listen=me.rpc_address, drain_ms=500),
        tls=tls,
        seal=_write_seal(plan, etc),
        qkd=qkd,
        root=RootSection(policy=plan.policy, rotation_period_ms=plan.root_period_ms),
        access=sections.AccessSection(rules=(sections.Rule(principals=(OPERATOR.uri,), actions=("*",)),)),
        audit=sections.AuditSection(rotate_bytes=16_384, anchor_every_ms=plan.anchor_every_ms),
        limits=sections.LimitsSection(default_max_staleness_ms=plan.max_staleness_ms),
    )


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
