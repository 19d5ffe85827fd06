"""Records deliveries to encryptors and checks the promises of one-time delivery. Pure.

An attempt without an answer, or with an unknown outcome, may have consumed its keys. This is the only reason for
which a key may be missing at an end, and the encryptor knows of it.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from qkms_chaos.checking.history import Op, Outcome

NO_ANSWER = 0
NOT_SENT = frozenset({"ConnectError", "ConnectTimeout"})
"""No connection was made, so no request was sent."""
UNDETERMINED = frozenset({"OUTCOME_UNKNOWN", "AUDIT_UNAVAILABLE", "INTERNAL"})
"""Error codes after which keys may have been consumed without having been delivered."""


@dataclass(frozen=True, repr=False)
class Attempt:
    """One draw or collection by one SAE, with its answer. `asked`: key_IDs, empty for a draw."""

    sae: str
    kind: str
    node: str
    asked: tuple[str, ...]
    status: int
    reason: str
    keys: dict[str, bytes]

    def operation(self, client: str, pair: str, start: float, end: float) -> Op:
        """Converts the attempt for the history, without key material; `pair` is master/slave."""
        outcome = Outcome.OK if self.status == 200 else Outcome.UNKNOWN if self.undetermined else Outcome.REFUSED
        unreachable = self.status == NO_ANSWER and not self.undetermined
        return Op(
            process=f"{client}@{self.node}",
            call=self.kind,
            key=pair,
            start=start,
            end=end,
            outcome=outcome,
            args={"key_ids": " ".join(self.asked)} if self.asked else {},
            answer={"key_ids": " ".join(self.keys)} if self.keys else {},
            reason="UNAVAILABLE" if unreachable else self.reason,
            node=self.node,
        )

    @property
    def undetermined(self) -> bool:
        """True if its keys may have been consumed without having been delivered."""
        if self.status == NO_ANSWER:
            return self.reason not in NOT_SENT
        return self.reason in UNDETERMINED


def breaches(attempts: Iterable[Attempt]) -> list[str]:
    """Violations in words, without key material.

    No key_ID is delivered to one party twice or drawn twice. All keys under a key_ID are equal, and no two key_IDs
    have the same key. A collection returns exactly the requested keys. A key that was drawn and requested reaches
    the slave, unless an attempt for it has an unknown outcome.
    """
    found = []
    times: Counter[tuple[str, str, str]] = Counter()
    keys: dict[str, bytes] = {}
    unclear: set[str] = set()
    asked: defaultdict[str, set[str]] = defaultdict(set)
    for one in attempts:
        if one.kind == "collect":
            for key_id in one.asked:
                asked[key_id].add(one.sae)
            if one.undetermined:
                unclear.update(one.asked)
            if one.status == 200 and set(one.asked) != set(one.keys):
                found.append(f"{one.sae} requested {len(one.asked)} keys from {one.node} and got different ones")
        for key_id, key in one.keys.items():
            times[key_id, one.sae, one.kind] += 1
            if keys.setdefault(key_id, key) != key:
                found.append(f"{key_id}: {one.sae} got a different key at {one.node} than was delivered before")
    found += [
        f"{key_id}: delivered to {sae} {n} times by {kind}" for (key_id, sae, kind), n in times.items() if n > 1
    ]
    drawn = Counter(key_id for key_id, _, kind in times if kind == "draw")
    found += [f"{key_id}: drawn by {n} SAEs" for key_id, n in drawn.items() if n > 1]
    if len(set(keys.values())) != len(keys):
        found.append("two key_IDs have the same key")
    found += [
        f"{key_id}: {sae} never got it, although no attempt has an unknown outcome"
        for key_id in drawn
        for sae in sorted(asked[key_id])
        if not times[key_id, sae, "collect"] and key_id not in unclear
    ]
    return found
