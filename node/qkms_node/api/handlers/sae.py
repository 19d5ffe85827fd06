"""Operations for encryptors (SAEs), which call over ETSI GS QKD 014 or SKIP.

Every node serves every SAE. The certificate, the patterns in [northbound] `saes` and the policy decide who is
served. Vendor extensions: a request may make `qkms_grade` mandatory. Grade and root epoch are returned in each
`key_extension`, and in `key_container_extension` if all keys agree. `status_extension` has the grade that a key
drawn now would have. For a pair in two sites, all three say `fresh` too. Over SKIP, the frontend sends headers.
"""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from qkms.access_patterns import EXTERNAL
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Handlers, read, write
from qkms_node.audit.trail import trail
from qkms_node.config.node import Config
from qkms_node.config.qkd import NorthboundSection
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.service.encryptors.fresh_keys import MAX_PER_REQUEST
from qkms_node.service.encryptors.sae_keys import COLLECT, DRAW, ENTROPY, SaeKey, SaeKeys, pair_name
from qkms_qkd.grades import SKIP_ALGORITHM
from qkms_qkd.link import QkdKey
from qkms_qkd.serving.supply import (
    DeliveredKeys,
    Demand,
    ExtensionNotMetError,
    PairStatus,
    RefusedError,
    SuppliedKey,
    SupplyLimits,
    UnauthorizedError,
)

GRADE = "qkms_grade"
FRESH = "fresh"
GRADE_NAMES = {Grade.PQC: "PQC", Grade.QKD: "QKD", Grade.QKD_PQC: "QKD+PQC"}
_GRADES = {name: grade for grade, name in GRADE_NAMES.items()}
_SAE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/-]{0,127}")


@dataclass(frozen=True)
class Pair:
    """Asks for the status of two SAEs; the caller is the master."""

    master: str
    slave: str


@dataclass(frozen=True)
class Draw:
    """Asks for new keys; the caller is the master."""

    master: str
    demand: Demand


@dataclass(frozen=True)
class Collect:
    """Asks for drawn keys; the caller is the slave."""

    master: str
    slave: str
    key_ids: Sequence[str]
    size_bits: int | None = None


class SaeHandlers(Handlers):
    """Serves the operations of encryptors. `node_names` returns the node ids and SAE ids of the members."""

    def __init__(
        self, config: Config, section: NorthboundSection, keys: SaeKeys, node_names: Callable[[], Collection[str]]
    ) -> None:
        self._config = config
        self._section = section
        self._keys = keys
        self._node_names = node_names
        self.identity = section.sae_identity
        """The field of a certificate that holds the SAE id."""
        self.terms = SupplyLimits(
            section.size_bits,
            section.min_size_bits,
            section.max_size_bits,
            section.max_waiting,
            section.max_per_request,
            section.max_additional_slaves,
            frozenset({GRADE}),
            SKIP_ALGORITHM,
        )

    def accepts(self, caller: Caller, sae: str) -> bool:
        """Whether the caller may act as the SAE that its certificate names.

        Another CA cannot name a node, or anything in the cluster's trust domain.
        """
        if caller.principal.startswith(EXTERNAL) and (
            sae in self._node_names() or sae.lower().startswith(f"spiffe://{self._config.tls.trust_domain}/")
        ):
            return False
        return bool(caller.principal) and self._serves(sae)

    @read(DRAW, name="northbound/etsi014.status")
    def etsi014_status(self, caller: Caller, request: Pair) -> PairStatus:
        """Returns the status of a pair of SAEs.

        Keys are created only when they are drawn, so `stored` is the number of keys that the pair may still draw.
        """
        self._require_others(request.master, request.slave)
        _note_pair(request.master, request.slave)
        room, grade = self._keys.room(caller.principal, request.master, request.slave)
        extension: dict[str, object] = {"grade": GRADE_NAMES.get(grade) if grade else None}
        fresh = self._keys.fresh
        limit = None
        if far_site := fresh.find_far_site(request.master, [request.slave]):
            extension[FRESH] = fresh.expects_keys(far_site)
            limit = MAX_PER_REQUEST
            room = room if extension[FRESH] or not fresh.is_required else 0
        return PairStatus(self._config.node.id, self._config.cluster.id, room, extension, limit)

    @write(DRAW, name="northbound/etsi014.draw")
    async def etsi014_draw(self, caller: Caller, request: Draw) -> DeliveredKeys:
        """Draws keys, which are held for every slave."""
        return await self._draw(caller, request)

    @write(COLLECT, name="northbound/etsi014.collect")
    async def etsi014_collect(self, caller: Caller, request: Collect) -> DeliveredKeys:
        """Collects keys, all or none."""
        return await self._collect(caller, request)

    @read(name="northbound/skip.capabilities")
    def skip_capabilities(self, caller: Caller, sae: str) -> tuple[list[str], str]:
        """Returns the SAEs that the caller may share keys with, and the grade of a key drawn now."""
        # SKIP supports patterns.
        remotes = [
            other
            for other in self._section.saes
            if "*" in other or (other != sae and self._keys.may_share(caller.principal, sae, other))
        ]
        grade = self._keys.get_grade()
        return remotes, GRADE_NAMES[grade] if grade else "none"

    @write(DRAW, name="northbound/skip.draw")
    async def skip_draw(self, caller: Caller, request: Draw) -> DeliveredKeys:
        """Draws a key."""
        return await self._draw(caller, request)

    @write(COLLECT, name="northbound/skip.collect")
    async def skip_collect(self, caller: Caller, request: Collect) -> DeliveredKeys:
        """Collects a key."""
        return await self._collect(caller, request)

    @read(ENTROPY, name="northbound/skip.entropy", cost=lambda size: size)
    def skip_entropy(self, caller: Caller, size_bytes: int) -> bytes:
        """Returns random bytes."""
        return self._keys.entropy(caller.principal, size_bytes)

    async def _draw(self, caller: Caller, request: Draw) -> DeliveredKeys:
        master = request.master
        demand = request.demand
        self._require_others(master, *demand.slaves)
        if len(set(demand.slaves)) != len(demand.slaves):
            raise _refused("a slave SAE is named twice")
        required = [_read_grade(name) for extension, name in demand.mandatory if extension == GRADE]
        _note_pair(master, demand.slaves[0])
        with _translate_code("GRADE_NOT_MET", ExtensionNotMetError.code):
            keys = await self._keys.draw(
                caller.principal, master, demand.slaves, demand.number, demand.size_bits, required
            )
        return _build_delivery(keys)

    async def _collect(self, caller: Caller, request: Collect) -> DeliveredKeys:
        self._require_others(request.slave, request.master)
        _note_pair(request.master, request.slave)
        with _translate_code("SAE_KEY_NOT_NAMED", UnauthorizedError.code):
            keys = await self._keys.collect(
                caller.principal, request.master, request.slave, request.key_ids, request.size_bits
            )
        return _build_delivery(keys)

    def _serves(self, sae: str) -> bool:
        return _SAE_ID.fullmatch(sae) is not None and any_matches(self._section.saes, sae)

    def _require_others(self, own: str, *others: str) -> None:
        for other in others:
            if other == own:
                raise _refused("master and slave SAE shall differ")
            if not self._serves(other):
                raise _refused(f"SAE {other[:128]} is not known to cluster {self._config.cluster.id}")


@contextmanager
def _translate_code(code: str, in_protocol: str) -> Iterator[None]:
    """Gives an error the code that the protocols have for it, so that audit and metrics agree."""
    try:
        yield
    except QkmsError as error:
        if error.code == code:
            error.code = in_protocol
        raise


def _note_pair(master: str, slave: str) -> None:
    if (call := trail.get()) is not None:
        call.resource = pair_name(master, slave)


def _refused(message: str) -> QkmsError:
    return QkmsError(RefusedError.code, message)


def _read_grade(name: object) -> Grade:
    if not isinstance(name, str) or name not in _GRADES:
        raise _refused(f"{GRADE} shall be one of {', '.join(sorted(_GRADES))}")
    return _GRADES[name]


def _build_delivery(keys: list[SaeKey]) -> DeliveredKeys:
    about = [
        {"grade": GRADE_NAMES[key.grade], "root_epoch": key.epoch}
        | ({} if key.is_fresh is None else {FRESH: key.is_fresh})
        for key in keys
    ]
    agree = all(each == about[0] for each in about)
    return DeliveredKeys(
        [
            SuppliedKey(QkdKey(key.key_id, key.key, grade=GRADE_NAMES[key.grade]), each)
            for key, each in zip(keys, about, strict=True)
        ],
        dict(about[0]) if agree else None,
    )
