"""Decides whether an audit record matches a query, or cannot tell. Pure.

Two kinds of record lack what a query may ask for. The calls of releases before 0.13.0 name no version and no
certificate. A record that only counts refusals names no resource, and not always a credential. Leaving them out
silently would make "unknown" look like "never", so a page reports them (`Undecided`).
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, lru_cache

from qkms.key_ids import is_key_id
from qkms.serials import parse_serial, read_lineage
from qkms_node.audit.records import Fields
from qkms_node.audit.summaries import Summary
from qkms_node.ledger.access.patterns import matches

_CERTIFICATES = "certificates/"


@dataclass
class Undecided:
    """The times of the newest records that might have matched, if they had named more; 0 if there was none."""

    earlier_release_ms: int = 0
    counted_ms: int = 0


@dataclass(frozen=True)
class Filter:
    """Selects records: patterns (empty: any), times in milliseconds (0: open).

    Attributes:
        resource: A key also stands for its parts, such as its versions. It also matches each version that a call
            has asked for, and each other key in its decisions.
        credential: Without `/` and `*`, it is the id of a token, or a serial number that stands for its lineage.
    """

    principal: str = ""
    method: str = ""
    resource: str = ""
    code: str = ""
    request_id: str = ""
    start_ms: int = 0
    end_ms: int = 0
    metadata: str = ""
    credential: str = ""

    def admits(self, fields: Fields, undecided: Undecided) -> bool:
        """Whether a record matches. One that cannot tell does not, and is noted in `undecided`."""
        if fields.time_ms < self.start_ms or (self.end_ms and fields.time_ms >= self.end_ms):
            return False
        if self.metadata and not _matches_any(self.metadata, map("=".join, fields.metadata.items())):
            return False
        # An id of AWS may be any text; `request_id` has only well-formed ones.
        if self.request_id and not matches(
            self.request_id, fields.metadata.get("kmsRequestId", fields.request_id)
        ):
            return False
        if (
            (self.method and not matches(self.method, fields.method))
            or (self.code and not matches(self.code, fields.code))
            or (self.principal and not matches(self.principal, fields.principal))
        ):
            return False
        has_resource = self._has_resource(fields) if self.resource else True
        if has_resource is False:
            return False
        has_credential = self._has_credential(fields) if self.credential else True
        if has_credential is False:
            return False
        if has_resource and has_credential:
            return True
        if fields.count:
            undecided.counted_ms = max(undecided.counted_ms, fields.time_ms)
        else:
            undecided.earlier_release_ms = max(undecided.earlier_release_ms, fields.time_ms)
        return False

    def may_admit(self, summary: Summary) -> bool:
        """Whether a record of the summarized file may match."""
        if summary.latest_ms < self.start_ms or (self.end_ms and summary.earliest_ms >= self.end_ms):
            return False
        return _matches_any(self.method or "*", summary.methods) and _matches_any(self.code or "*", summary.codes)

    def _has_resource(self, fields: Fields) -> bool | None:
        """Returns None if the record cannot tell."""
        pattern = self.resource
        own = fields.resource.removeprefix("keys/").partition("/")[0]
        if matches(pattern, fields.resource) or matches(pattern, "/".join(fields.resource.split("/")[:2])):
            return True
        for _, key_id, _, _ in fields.decisions:
            if key_id != own and is_key_id(key_id) and matches(pattern, f"keys/{key_id}"):
                return True
        if fields.versions is not None:
            return _matches_any(pattern, fields.versions)
        if fields.count:
            return None
        key, is_of_version, _ = pattern.partition("/versions/")
        may_match = is_of_version and _matches_any(key, (f"keys/{each}" for each in list_used_keys(fields)))
        return None if may_match else False

    def _has_credential(self, fields: Fields) -> bool | None:
        """Returns None if the record cannot tell."""
        pattern = self.credential
        if not fields.credential:
            is_earlier_call = fields.versions is None and (fields.decisions or fields.listener)
            is_of_certificates = not pattern.startswith(("tokens/", "accessKeys/", "psks/"))
            was_refused = not fields.principal
            return None if fields.count or (is_earlier_call and (is_of_certificates or was_refused)) else False
        if "/" in pattern or "*" in pattern:
            return matches(pattern, fields.credential)
        if fields.credential.startswith(_CERTIFICATES):
            return _find_lineage(fields.credential) == self._lineage
        return fields.credential.partition("/")[2] == pattern

    @cached_property
    def _lineage(self) -> str:
        with suppress(ValueError):
            return read_lineage(parse_serial(self.credential))
        return ""


def list_used_keys(fields: Fields) -> list[str]:
    """Returns the ids of the keys whose material a call of a release before 0.13.0 has asked for."""
    decided = ((action, key_id) for action, key_id, _, _ in fields.decisions if key_id)
    return [*{key_id: None for action, key_id in decided if action.startswith(("crypto.", "keys.export"))}]


@lru_cache(maxsize=4_096)
def _find_lineage(credential: str) -> str:
    return read_lineage(credential.removeprefix(_CERTIFICATES))


def _matches_any(pattern: str, values: Iterable[str]) -> bool:
    return any(matches(pattern, value) for value in values)
