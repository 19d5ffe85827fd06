"""Plays a thief who has the disk of a removed or lost node, and makes an operator's certificate with its CA."""

from cryptography.hazmat.primitives.serialization import Encoding

from qkms.fs.pem import PemText
from qkms.pki.authority import Authority, Subject
from qkms.pki.identifiers import read_identifiers
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.pki import open_pki
from qkms_client import AsyncClient, Profile, QkmsError
from qkms_node.ledger.commands import AnyCommand, FinishRestore, Outcome, ReportSettings
from qkms_node.ledger.state import State

REFUSED = "a removed node's CA is refused"


class RemovedCas:
    """Checks the invariant `removal-revokes-ca`, with a model of which CAs have ended.

    A removal, also by `continue-alone`, ends every CA that the member has reported. A restore ends every CA but
    those of its new nodes. Nothing ends the CA with which a member signs.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._held: dict[str, set[str]] = {}
        self._present: set[str] = set()
        self._ended: set[str] = set()
        self._lost_logs = 0
        cluster.truth.listeners.append(self._note)

    def _note(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if self._lost_logs != self._cluster.truth.lost_logs:  # The disaster may have lost reports and removals.
            self._lost_logs = self._cluster.truth.lost_logs
            self._held = {name: set(each.cas) for name, each in state.member_settings.items()}
            self._ended = set()
        for node_id in self._held.keys() - state.members.keys():
            self._ended |= self._held.pop(node_id)
        if isinstance(command, ReportSettings) and outcome.changed and command.settings.ca_key:
            self._held.setdefault(command.node_id, set()).add(command.settings.ca_key)
        if isinstance(command, FinishRestore) and outcome.changed:
            self._ended |= set(map(_hash_key, self._cluster.recorded_authorities))
        self._present = {each.ca_key for each in state.member_settings.values() if each.ca_key}

    async def attack(self) -> None:
        """Tries each ended and each present CA at every node that serves keys. The cluster must be at rest."""
        cluster = self._cluster
        for authority in cluster.authorities:
            has_ended = _hash_key(authority) in self._ended
            if not has_ended and _hash_key(authority) not in self._present:
                continue
            files = [PemText(each) for each in authority.issue(Subject(OPERATOR.uri, "thief"))]
            for host in cluster.holders:
                endpoints = {host.name: get_member(host.name).rpc_address}
                profile = Profile(endpoints, open_pki().certificate_path, files[0], files[1], pin_endpoints=True)
                async with AsyncClient(profile) as thief:
                    try:
                        await thief.random_bytes(1)
                        result = "serves it"
                    except QkmsError as error:
                        result = f"responds: {error}"
                if ("was revoked" in result) != has_ended:
                    whose = "a former node's" if has_ended else "a member's"
                    cluster.runtime.breach(
                        "removal-revokes-ca", f"{whose} CA makes a certificate, and {host.name} {result}"
                    )
                if has_ended:
                    cluster.runtime.reach(REFUSED)


def _hash_key(authority: Authority) -> str:
    return read_identifiers(authority.certificate.public_bytes(Encoding.DER)).key_hash
