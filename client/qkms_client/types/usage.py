"""Who has used which key, and who calls most; see `Client.key_usage`."""

from datetime import datetime

from qkms_client.types.frozen import frozen


@frozen
class VersionUsage:
    """The calls of one principal and method for one key version, at all members together.

    Attributes:
        version: The version's number. It is None for calls that a release before 0.13.0 has recorded, which may
            have used any version.
        method: The method as in the audit log, such as `CryptoService/Decrypt`.
        calls: The number of calls that the policy has allowed. Each item of a batch is one. A lease counts once
            for each renewal, however often its key is used.
        failed: How many of those calls have failed, as for a disabled version.
    """

    key_id: str
    version: int | None
    principal: str
    method: str
    first_time: datetime
    last_time: datetime
    calls: int
    failed: int


@frozen
class MemberCoverage:
    """What one member has contributed to a result.

    Attributes:
        since: The member has counted every call from this time on. It is None if the member did not respond.
        problem: Why its calls are unknown, wholly or in part. It is empty otherwise.
        until: The member's time when it was asked. It is None if it did not respond, or runs 0.13.0.
    """

    node: str
    since: datetime | None
    problem: str = ""
    until: datetime | None = None


@frozen
class Coverage:
    """Which calls a result covers. A missing call means "unused" only from `complete_since` on.

    Attributes:
        complete_since: The result has every call of the cluster from this time on, and perhaps earlier ones. It is
            None if `unknown` is not empty.
        members: The members that serve keys.
        unknown: A sentence for each member whose calls are unknown, as when it is down.
        removed: The members that were removed with their figures, each with a time by which that had happened.
    """

    complete_since: datetime | None
    members: tuple[MemberCoverage, ...]
    unknown: tuple[str, ...]
    removed: dict[str, datetime]


@frozen
class KeyUsage:
    """The result of `key_usage`. Its `uses` are ordered by key, version, principal and method.

    Attributes:
        may_omit_keys: The caller has the permission `keys.usage` only on some of the keys that it has asked for.
    """

    uses: tuple[VersionUsage, ...]
    coverage: Coverage
    is_truncated: bool
    may_omit_keys: bool


@frozen
class LastUses:
    """The result of `last_uses`.

    Attributes:
        times: By key id, the time of the last call, or None if none was counted. It lacks the keys on which the
            caller has no permission for `keys.usage`.
    """

    times: dict[str, datetime | None]
    coverage: Coverage


@frozen
class CallerLoad:
    """The recent calls of one principal for one method, and how many of them were refused or cancelled."""

    principal: str
    method: str
    calls: int
    failed: int


@frozen
class BusiestCallers:
    """The result of `busiest_callers`: the `callers` with the most calls first."""

    callers: tuple[CallerLoad, ...]
    coverage: Coverage
