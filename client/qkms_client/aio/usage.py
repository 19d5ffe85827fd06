"""Who has used which key, and who calls most."""

from collections.abc import Iterable
from datetime import datetime

from qkms.v1.audit_pb2 import ListUsageRequest
from qkms_client.aio.runner import AsyncRunner
from qkms_client.flows.audit import usage as flows
from qkms_client.flows.audit.spelling import spell_method
from qkms_client.types import Key
from qkms_client.types.access import AuditChain
from qkms_client.types.names import key_name
from qkms_client.types.usage import BusiestCallers, KeyUsage, LastUses


class AsyncUsageCalls(AsyncRunner):
    """Methods that add up the usage figures of all members. `timeout` applies to each call to a member."""

    async def key_usage(
        self,
        key: str | Key | None = None,
        version: int | None = None,
        *,
        principal: str = "",
        prefix: str = "",
        since: datetime | None = None,
        limit: int = 10_000,
        timeout: float | None = None,
    ) -> KeyUsage:
        """Lists who has used each key version: the principal, the method, the first and last call, and the count.

        It covers the keys on which the caller may `keys.usage`, and reaches further back than the audit log. A
        member that does not respond raises no error, so check `coverage` before you take a key for unused.

        Args:
            key: The only key to list. The default is all keys.
            version: With `key`, the only version to list. Calls whose version is unknown are listed too.
            principal: A pattern for the caller, in which `*` matches any text.
            prefix: Without `key`, only the keys whose id begins with this.
            since: Leaves out the rows whose last call was earlier. The counts still include earlier calls.
            limit: The maximum number of rows, including those that `since` leaves out.

        Raises:
            KeyNotFound: The key does not exist, and no calls for it are known.
            QkmsError: No member could be read. It is the error of one of them.
        """
        if limit < 1:
            raise ValueError("limit must be at least 1")
        if key is None and version is not None:
            raise ValueError("version needs key")
        if version is not None and not 0 < version < 2**32:
            raise ValueError("version must be the number of a version, from 1")
        if key is not None and prefix:
            raise ValueError("prefix excludes key")
        if since is not None and since.tzinfo is None:
            raise ValueError("since needs a time zone")
        key_id = "" if key is None else _read_id(key)
        wanted = ListUsageRequest(key_id=key_id, version=version or 0, prefix=prefix, principal=principal)
        return await self._run(flows.fetch_usage(self._shared, wanted, since, limit, timeout))

    async def last_uses(
        self, keys: Iterable[str | Key], *, earlier: LastUses | None = None, timeout: float | None = None
    ) -> LastUses:
        """Returns when each of these keys was last used, by anybody and in any version. See `key_usage`.

        Args:
            keys: The keys, or their ids.
            earlier: The result for the previous part of a long list. The members that did not respond then are
                not asked again.
        """
        if isinstance(keys, str):
            raise TypeError("keys must be a list of keys, not one id")
        members = earlier.coverage.members if earlier else ()
        survey = flows.Survey(silent={each.node: each.problem for each in members if each.since is None})
        return await self._run(flows.fetch_last_uses(self._shared, list(map(_read_id, keys)), timeout, survey))

    async def busiest_callers(
        self, *, method: str = "", limit: int = 10, timeout: float | None = None
    ) -> BusiestCallers:
        """Returns the principals and methods with the most calls in about the last five minutes.

        It counts every call that the audit log records, including refused ones, and needs `audit.query`.

        Args:
            method: A pattern for the method, in any usual spelling, such as `Decrypt`.
            limit: The maximum number of rows. Each member contributes its busiest 1,000.
        """
        if limit < 1:
            raise ValueError("limit must be at least 1")
        spelled = spell_method(AuditChain.CALLS, method)
        return await self._run(flows.fetch_busiest(self._shared, spelled, limit, timeout))


def _read_id(key: str | Key) -> str:
    return key_name(key).removeprefix("keys/")
