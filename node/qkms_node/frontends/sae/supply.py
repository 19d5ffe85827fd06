"""Implements `Supply` for SAE keys of the cluster: translates between the protocols and `service.sae_keys`.

Every node serves every SAE. The certificate, the patterns in [northbound] `saes` and the policy decide who is
served. Vendor extensions: a request may make `qkms_grade` mandatory. Grade and root epoch are returned in each
`key_extension`, and in `key_container_extension` if all keys agree. `status_extension` has the grade that a key
drawn now would have.
"""

import re
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from qkms_node.access.identity import principal as principal_of
from qkms_node.config_quantum import NorthboundSection
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.keys.grade import Grade
from qkms_node.ledger.patterns import any_matches
from qkms_node.service.refusals import RefusalCheck
from qkms_node.service.sae_keys import SaeKey, SaeKeys
from qkms_qkd.identity import PeerCertificate, common_name, sae_id
from qkms_qkd.link import QkdKey
from qkms_qkd.serving.supply import (
    Caller,
    Delivered,
    Demand,
    ExtensionNotMetError,
    KeysNotFoundError,
    RefusedError,
    Standing,
    StrangerError,
    Supplied,
    Terms,
    UnavailableError,
)

GRADE = "qkms_grade"
ALGORITHM = "QKMS"
"""Algorithm name in SKIP's capabilities. The grade tells how a key was generated, but SKIP has no field for it."""
GRADE_NAMES = {Grade.PQC: "PQC", Grade.QKD: "QKD", Grade.QKD_PQC: "QKD+PQC"}
_GRADES = {name: grade for grade, name in GRADE_NAMES.items()}
_SAE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/-]{0,127}")

_STRANGER = frozenset({"PERMISSION_DENIED", "SAE_KEY_NOT_NAMED"})


class ClusterSupply:
    """Serves, at this node, every SAE that matches `saes`."""

    def __init__(
        self, section: NorthboundSection, cluster_id: str, node_id: str, keys: SaeKeys, refusals: RefusalCheck
    ) -> None:
        self._refusals = refusals
        self._section = section
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._keys = keys
        self.terms = Terms(
            section.size_bits,
            section.min_size_bits,
            section.max_size_bits,
            section.max_waiting,
            section.max_per_request,
            section.max_additional_slaves,
            frozenset({GRADE}),
            ALGORITHM,
        )

    def caller(self, certificate: PeerCertificate) -> Caller | None:
        """See Supply.caller."""
        sae = sae_id(certificate, self._section.sae_identity)
        if sae is None or not self._serves(sae):
            return None
        try:
            return Caller(sae, caller_principal(certificate))
        except QkmsError:
            return None

    def remotes(self, caller: Caller) -> list[str]:
        """Ids of the SAEs that policy lets the caller share keys with, and all patterns, which SKIP supports."""
        return [
            sae
            for sae in self._section.saes
            if "*" in sae or (sae != caller.sae and self._keys.may_share(caller.principal, caller.sae, sae))
        ]

    async def standing(self, caller: Caller, slave: str) -> Standing:
        """Returns as `stored` how many keys the pair may still draw: keys are created when they are drawn."""
        self._require_other(caller, slave)

        async def read() -> tuple[int, Grade | None]:
            return self._keys.room(caller.principal, caller.sae, slave)

        with _told():
            room, grade = await self._refusals.run(read)
        return Standing(
            self._node_id, self._cluster_id, room, {"grade": GRADE_NAMES.get(grade) if grade else None}
        )

    async def draw(self, caller: Caller, demand: Demand) -> Delivered:
        """See Supply.draw."""
        for slave in demand.slaves:
            self._require_other(caller, slave)
        if len(set(demand.slaves)) != len(demand.slaves):
            raise RefusedError("a slave SAE is named twice")
        required = _required(demand)
        with _told():
            keys = await self._refusals.run(
                lambda: self._keys.draw(
                    caller.principal, caller.sae, demand.slaves, demand.number, demand.size_bits, required
                )
            )
        return _delivered(keys)

    async def collect(self, caller: Caller, master: str, key_ids: Sequence[str]) -> Delivered:
        """See Supply.collect."""
        self._require_other(caller, master)
        with _told():
            keys = await self._refusals.run(
                lambda: self._keys.collect(caller.principal, master, caller.sae, key_ids)
            )
        return _delivered(keys)

    def entropy(self, caller: Caller, size_bytes: int) -> bytes:
        """See Supply.entropy."""
        with _told():
            try:
                return self._keys.entropy(caller.principal, size_bytes)
            except QkmsError as refusal:
                raise self._refusals.bound(refusal) from None

    def _serves(self, sae: str) -> bool:
        return _SAE_ID.fullmatch(sae) is not None and any_matches(self._section.saes, sae)

    def _require_other(self, caller: Caller, other: str) -> None:
        if other == caller.sae:
            raise RefusedError("master and slave SAE shall differ")
        if not self._serves(other):
            raise RefusedError(f"SAE {other[:128]} is not known to cluster {self._cluster_id}")


def caller_principal(certificate: PeerCertificate) -> str:
    """Returns the principal of a certificate, as for gRPC. Raises QkmsError if it names none or has expired."""
    end = certificate.get("notAfter")
    if isinstance(end, str) and ssl.cert_time_to_seconds(end) <= time.time():
        raise Unidentified(f"your certificate expired on {end}; renew it, and connect again")
    name = common_name(certificate)
    uris = [str(value).encode() for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    return principal_of({"peer_uri": uris, "x509_common_name": [name.encode()] if name else []})


def _required(demand: Demand) -> Grade | None:
    if GRADE not in demand.mandatory:
        return None
    name = demand.mandatory[GRADE]
    if not isinstance(name, str) or name not in _GRADES:
        raise RefusedError(f"{GRADE} shall be one of {', '.join(sorted(_GRADES))}")
    return _GRADES[name]


def _delivered(keys: list[SaeKey]) -> Delivered:
    about = [{"grade": GRADE_NAMES[key.grade], "root_epoch": key.epoch} for key in keys]
    agree = all(each == about[0] for each in about)
    return Delivered(
        [Supplied(QkdKey(key.key_id, key.key), each) for key, each in zip(keys, about, strict=True)],
        dict(about[0]) if agree else None,
    )


@contextmanager
def _told() -> Iterator[None]:
    """Translates errors of the service to those that the standards define."""
    try:
        yield
    except QkmsError as error:
        if error.code in _STRANGER:
            raise StrangerError from error
        if error.code == "SAE_KEY_NOT_FOUND":
            raise KeysNotFoundError from error
        if error.code == "GRADE_NOT_MET":
            raise ExtensionNotMetError from error
        raise UnavailableError(error.code, error.message, error.retry_after_s) from error
