"""Limits audit records of refused calls: the first ones of a caller are recorded, further ones counted per minute.

A refused caller may call as often as it likes. With one record per call, it could fill the disk, and a node that
cannot write its audit log refuses everybody. The counts preserve who was refused, for what, and how often. Pure:
uses the times of the records.

A revoked credential is a caller of its own, so that a thief and the service that it has robbed cannot hide each
other's refusals.

Signed requests of AWS KMS always get their own record: one principal stands for all callers in AWS, and only the
record's metadata names them. So does every permitted call for a key version, unless it was only throttled: a count
names no key, so `keys usage` would take the version for unused. Such a caller could cause as many records with
calls that succeed.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from qkms.audit import DISABLED_CODES

PERIOD_MS = 60_000
ONE_BY_ONE = 30
"""Number of refusals per caller and period that get their own record."""
MOST = 1_000
"""Maximum number of separate counts in a period; each is for a caller, a credential, a method and a code."""
OTHERS = "others"
"""The name under which callers are counted together once the limit MOST is reached."""

# Calls with these codes were served or may have had an effect.
_NO_REFUSAL = frozenset({"OK", "STREAMING", "CANCELLED", "OUTCOME_UNKNOWN", "INTERNAL", "HTTP_200"})
_ALWAYS_RECORDED = _NO_REFUSAL.union(DISABLED_CODES)
_KEPT_OUT = frozenset({"PERMISSION_DENIED", "RATE_LIMITED", "RESOURCE_EXHAUSTED"})

_Alike = tuple[str, str, str, str]


class Refusals:
    """The refusals of the current period."""

    def __init__(self) -> None:
        self._end_ms = 0
        self._of_caller: Counter[tuple[str, str]] = Counter()
        self._counted: Counter[_Alike] = Counter()

    def counts(self, record: Mapping[str, Any]) -> bool:
        """Whether the call is only counted, so that its record must be left out. Call `due` first."""
        if _needs_own_record(record):
            return False
        if not self._end_ms:
            self._end_ms = record["time_ms"] + PERIOD_MS
        principal = record["principal"]
        credential = record.get("credential", "") if principal else ""  # anybody can make up a token
        is_unidentified = record["code"] == "PERMISSION_DENIED" and not record.get("decisions")
        caller = principal, credential if is_unidentified else ""
        if caller not in self._of_caller and len(self._of_caller) >= MOST:
            principal, credential = caller = OTHERS, ""
        self._of_caller[caller] += 1
        if self._of_caller[caller] <= ONE_BY_ONE:
            return False
        alike = (principal, credential, record["method"], record["code"])
        if alike not in self._counted and len(self._counted) >= MOST // 2:  # one principal may have many tokens
            alike = (principal, "", record["method"], record["code"])
        if alike not in self._counted and len(self._counted) >= MOST:
            alike = (OTHERS, "", "", "")
        self._counted[alike] += record.get("count", 1)
        return True

    def due(self, now_ms: int, at_once: bool = False) -> list[dict[str, Any]]:
        """Returns the counts as records, one for each kind of call, if the period has ended."""
        was_set_back = now_ms < self._end_ms - 2 * PERIOD_MS
        if not self._end_ms or not (at_once or now_ms >= self._end_ms or was_set_back):
            return []
        told = [
            {"time_ms": now_ms, "principal": caller, "method": method, "code": code, "count": number}
            | ({"credential": credential} if credential else {})
            for (caller, credential, method, code), number in self._counted.items()
        ]
        self._end_ms = 0
        self._of_caller.clear()
        self._counted.clear()
        return told


def _needs_own_record(record: Mapping[str, Any]) -> bool:
    if record["code"] in _ALWAYS_RECORDED or ("metadata" in record and record.get("listener") == "xks"):
        return True
    is_permitted = record["code"] not in _KEPT_OUT and all(each[2] for each in record.get("decisions", ()))
    return is_permitted and bool(record.get("versions"))
