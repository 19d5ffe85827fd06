"""Plays a thief who has the disk of a removed node, and makes an operator's certificate with its CA."""

from cryptography.hazmat.primitives.serialization import Encoding

from qkms.fs.pem import PemText
from qkms.pki.authority import Subject
from qkms.pki.identifiers import read_identifiers
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.pki import open_pki
from qkms_client import AsyncClient, Profile, QkmsError
from qkms_node.ledger.commands import AnyCommand, Outcome, RemoveMember
from qkms_node.ledger.state import State

REFUSED = "a removed node's CA is refused"


class RemovedCas:
    """Checks the invariant `removal-revokes-ca`, for `cluster remove` and for `continue-alone`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._reported: dict[str, str] = {}
        self._removed: dict[str, tuple[str, int]] = {}
        """By the hash of a CA's key: its node, and the number of logs that were lost before the removal."""
        cluster.truth.listeners.append(self._note)

    def _note(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        is_removal = isinstance(command, RemoveMember) and outcome.changed
        for node_id in self._reported.keys() - state.members.keys() if is_removal else ():
            self._removed[self._reported[node_id]] = node_id, self._cluster.truth.lost_logs
        self._reported = {name: each.ca_key for name, each in state.member_settings.items() if each.ca_key}

    async def attack(self) -> None:
        """Tries each such CA at every node that serves keys. The cluster must be at rest."""
        cluster = self._cluster
        for authority in cluster.authorities:
            key_hash = read_identifiers(authority.certificate.public_bytes(Encoding.DER)).key_hash
            node_id, lost_logs = self._removed.get(key_hash, ("", -1))
            if lost_logs != cluster.truth.lost_logs:  # A later disaster may have lost the removal.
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
                if "was revoked" not in result:
                    cluster.runtime.breach(
                        "removal-revokes-ca",
                        f"{node_id} makes a certificate, and {host.name} {result}",
                    )
                cluster.runtime.reach(REFUSED)
