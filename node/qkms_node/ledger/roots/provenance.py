"""Provenance of a root epoch's QKD keys: relays and QBER, and the limits that keys set on them.

A relay sees a QKD key in clear, and with it can remove one of the two layers of
the root envelope that the key sealed. The higher the QBER of a link, the more of
its keys an eavesdropper may have learned, even after privacy amplification. So an
epoch records the relays and the highest QBER of all its envelopes, including
replaced ones. A version permanently records that it was under such an epoch,
because its wrapped form may have been copied. Relays that a KME does not report
are not covered; a QBER that it does not report counts as the worst.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from qkms_node.ledger.commands import CreateKey
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord
from qkms_node.ledger.roots.records import QBER_UNREPORTED, EnvelopeRecord, RootRecord
from qkms_node.ledger.state import Refusal, State
from qkms_node.ledger.store.tables import Captured

MAX_RELAYS = 256
"""The limit per epoch: a KME that invents names could otherwise grow its record with every envelope."""

MAX_NAME = 128
"""The maximum length of a KME's name, in characters."""


class Provenance(NamedTuple):
    """Whether any QKD key passed a relay, and the highest QBER of the links (0: there are no QKD keys)."""

    relayed: bool
    qber: float

    def with_more(self, other: Provenance) -> Provenance:
        """Combines both provenances."""
        return Provenance(self.relayed or other.relayed, max(self.qber, other.qber))


class Requirements(NamedTuple):
    """A key's limits on the QKD keys that protect it. `max_qber` 0 means no limit."""

    refuse_relays: bool
    max_qber: float

    def met(self, provenance: Provenance) -> bool:
        """Returns True if the provenance is within the limits."""
        return not (self.refuse_relays and provenance.relayed) and not self.exceeded(provenance)

    def exceeded(self, provenance: Provenance) -> bool:
        """Returns True if the QBER is higher than the key allows."""
        return bool(self.max_qber) and provenance.qber > self.max_qber


NO_DEMANDS = Requirements(False, 0.0)


def requirements_of(key: KeyRecord | CreateKey) -> Requirements:
    """The demands of a key, or of one that is being created."""
    return Requirements(key.refuse_relays, key.max_qber)


# Not str.isprintable: its result depends on the Python release, so nodes could disagree.
_CONTROL = frozenset(map(chr, (*range(32), *range(127, 160))))


def provenance_of_root(root: RootRecord) -> Provenance:
    """The current provenance of an epoch."""
    return Provenance(bool(root.relays), root.qber)


def provenance_of(state: State, version: VersionRecord) -> Provenance:
    """The combined provenance of every epoch that a version has been under."""
    seen = Provenance(version.relayed, version.qber)
    root = state.roots.get(version.epoch)
    return seen if root is None else seen.with_more(provenance_of_root(root))


def combine(known: tuple[str, ...], shares: Iterable[EnvelopeRecord]) -> tuple[str, ...]:
    """Merges the known relays of an epoch with those of more envelopes, sorted. Refuses malformed names."""
    found = set(known)
    for share in shares:
        named = share.relays
        sound = all(0 < len(name) <= MAX_NAME and _CONTROL.isdisjoint(name) for name in named)
        if not sound or named != tuple(sorted(set(named))) or (named and not share.qkd_key_id):
            raise Refusal(
                "RELAYS_MALFORMED",
                f"the share for node {share.node_id} has relays that are no sorted list of names",
            )
        found |= set(named)
    if len(found) > MAX_RELAYS:
        raise Refusal("RELAYS_MALFORMED", f"{len(found)} relays are named of one root epoch, over {MAX_RELAYS}")
    return tuple(sorted(found))


def worst_qber(known: float, shares: Iterable[EnvelopeRecord]) -> float:
    """The highest of an epoch's known QBER and those of more envelopes. Refuses a value that is not a fraction."""
    found = known
    for share in shares:
        # "not <=" so that NaN is refused: later comparisons with NaN would all be False.
        if not 0 <= share.qber <= QBER_UNREPORTED or (share.qber and not share.qkd_key_id):
            raise Refusal("QBER_MALFORMED", f"the share for node {share.node_id} has the QBER {share.qber}")
        found = max(found, share.qber)
    return found


def require_root(name: str, root: RootRecord, demands: Requirements) -> None:
    """Refuses an epoch whose provenance does not meet the key's demands."""
    provenance = provenance_of_root(root)
    if demands.refuse_relays and root.relays:
        raise Refusal(
            "RELAYS_REFUSED",
            f"{name} refuses relays, and QKD keys of root epoch {root.epoch} have passed "
            f"{', '.join(root.relays)}; rotate the root (qkms root rotate) while direct links reach every node",
            epoch=root.epoch,
            relays=",".join(root.relays),
        )
    if demands.exceeded(provenance):
        remedy = (
            "a link's highest reading counts for a day, or until qkms links reset-baseline; "
            "rotate the root (qkms root rotate) once it is lower"
        )
        if root.qber == QBER_UNREPORTED:
            remedy = (
                "rotate the root (qkms root rotate) once qkms links shows each link up, with a QBER at one end; "
                "a source of telemetry that has failed counts for a day, or until qkms links reset-baseline"
            )
        raise _qber_too_high(
            name,
            demands,
            f"the QBER of the links behind root epoch {root.epoch} {_describe_qber(root.qber)}; {remedy}",
            qber=root.qber,
            epoch=root.epoch,
        )


def require_version(state: State, name: str, version: VersionRecord, demands: Requirements) -> None:
    """Refuses a version that has been under an epoch whose provenance does not meet the key's demands."""
    provenance = provenance_of(state, version)
    if demands.refuse_relays and provenance.relayed:
        raise Refusal(
            "RELAYS_REFUSED",
            f"{name} refuses relays, and its version {version.version} has been under a root epoch whose QKD keys "
            "passed some; make a new version under an epoch without",
            version=version.version,
        )
    if demands.exceeded(provenance):
        raise _qber_too_high(
            name,
            demands,
            f"its version {version.version} was under a root epoch where it {_describe_qber(provenance.qber)}; "
            "make a new version under one where it is lower",
            qber=provenance.qber,
            version=version.version,
        )


def _qber_too_high(name: str, demands: Requirements, what: str, qber: float, **of: int) -> Refusal:
    limit = f"{name} allows a QBER of {demands.max_qber:.2%} at most"
    told = "" if qber == QBER_UNREPORTED else qber
    return Refusal("QBER_TOO_HIGH", f"{limit}, and {what}", qber=told, max_qber=demands.max_qber, **of)


def _describe_qber(qber: float) -> str:
    return "was not reported by a KME" if qber == QBER_UNREPORTED else f"was {qber:.2%}"


def would_worsen(
    epoch: int,
    now: Provenance,
    then: Provenance,
    keys: Captured[KeyRecord],
    versions: Captured[VersionRecord],
    importing: frozenset[str],
) -> bool:
    """Returns True if a key under the epoch accepts the provenance `now`, but would not accept `then`.

    A key is under the epoch if one of its versions is, or if it is in `importing`: the keys whose one-time import
    key is wrapped under the epoch. This scans all keys, so run it in a thread.
    """
    losing = frozenset(
        msgspec.msgpack.decode(stored, type=str)
        for stored, key in keys
        if (demands := requirements_of(key)).met(now) and not demands.met(then)
    )
    if losing & importing:
        return True
    under = (stored for stored, version in versions if version.wrapped and version.epoch == epoch)
    return bool(losing) and any(msgspec.msgpack.decode(s, type=tuple[str, int])[0] in losing for s in under)


def names_demanding_more(keys: Captured[KeyRecord], provenance: Provenance) -> frozenset[str]:
    """The ids of the keys whose demands this provenance does not meet."""
    return frozenset(
        msgspec.msgpack.decode(stored, type=str)
        for stored, key in keys
        if not requirements_of(key).met(provenance)
    )
