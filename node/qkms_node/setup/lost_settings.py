"""Gives a new cluster the settings of a lost node (`qkms-node init --inherit`), which no restore brings back.

Each new node gets what a replacement of that node would get, such as approvers, access rules, listeners and the
seal. Members, KMEs, partners and the root policy differ by site, and never come from that file.
"""

from dataclasses import replace
from pathlib import Path

from qkms_node.config.fields import ConfigError
from qkms_node.config.inheritance import Inheritance, Origin, select_inherited, select_shared
from qkms_node.config.node import Config, decode
from qkms_node.config.sections import ClusterSection, Member
from qkms_node.setup.bootstrap import BootstrapFailed, ClusterSpec
from qkms_node.setup.join_inherit import KME_FIELDS, Choices, Inherited, find_needs, inherit
from qkms_node.setup.join_input import JoinFailed, SharedConfig
from qkms_node.setup.join_overrides import take
from qkms_node.setup.pods import is_mounted


class LostSettings:
    """The settings in the node.toml at `path`, adapted to each node of `spec`. Raises BootstrapFailed.

    `folder` is that of the new cluster, which need not exist yet.
    """

    def __init__(self, path: Path, spec: ClusterSpec, folder: Path) -> None:
        self._spec = spec
        self._folder = folder.resolve()
        try:
            # No absolute path is below the file itself, so only relative paths move into the new folders.
            self._lost = decode(path, path.absolute())
            _check(self._lost, path, spec)
            self._nodes = {member.id: self._adapt(member) for member in spec.members}
        except (ConfigError, JoinFailed) as error:
            raise BootstrapFailed(f"--inherit: {error}") from None

    def extend_spec(self) -> ClusterSpec:
        """Returns the cluster with the inherited settings."""
        shared = select_shared(self._lost)
        shared["root"].pop("policy", None)
        inherited = {}
        for node, each in self._nodes.items():
            merged = {name: fields | each.settings.get(name, {}) for name, fields in shared.items() if fields}
            inherited[node] = each.settings | merged
        return replace(self._spec, inherited=inherited)

    def list_notes(self) -> list[str]:
        """Says what the operator has to check or supply. Call it once the nodes' folders are written."""
        notes = [
            f"The nodes have the settings of {self._lost.node.id}, such as its approvers, listeners and seal."
        ]
        if self._lost.partners:
            notes.append("No node has inherited [[partners]]; copy that section to the nodes at those links.")
        for node, each in self._nodes.items():
            notes += [f"Check {node}: {warning}." for warning in each.warnings]
            notes += [
                f"Before {node} starts, supply {need} ({need.field})."
                for need in find_needs(each.settings, self._folder / node)
                if need.field != "backup.dir" and not (each.pod and is_mounted(need.path, self._folder / node))
            ]
        return notes

    def _adapt(self, member: Member) -> Inherited:
        spec = self._spec
        old = self._lost.me
        settings = select_inherited(self._lost)
        tuning = {name: value for name, value in settings.pop("qkd", {}).items() if name not in KME_FIELDS}
        take(settings, "rpc.crypto_listen")
        result = inherit(
            Inheritance(Origin(old.id, old.raft_address, old.rpc_address), settings, replaces=old.id),
            SharedConfig({}, ClusterSection(id=spec.cluster, members=spec.members), member),
            Choices(self._folder / member.id, {}, without=("partners", "enrolment")),
            is_taken=lambda _host, _port: False,
        )
        if spec.kmes or "qkd" in spec.settings.get(member.id, {}):
            result.settings["qkd"] = tuning
        return result


def _check(lost: Config, path: Path, spec: ClusterSpec) -> None:
    if all(member.id != lost.node.id for member in lost.cluster.members):
        raise ConfigError(f"{path} lacks {lost.node.id} in cluster.members; give the file of a node that has run")
    if lost.me.witness:
        raise ConfigError(f"{path} belongs to a witness, which has no listeners; give the file of another node")
    if lost.tls.trust_domain != spec.trust_domain:
        raise ConfigError(
            f"{path} has the trust domain {lost.tls.trust_domain}, not {spec.trust_domain}; give the lost "
            "cluster's file, and its --ca or --trust-domain"
        )
