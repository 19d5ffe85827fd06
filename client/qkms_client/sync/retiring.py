"""Retires key versions in several steps."""

# Generated from aio/retiring.py by `make sync-client`: edit that file.
from datetime import UTC, datetime, timedelta

from qkms_client.flows import retirement as flows
from qkms_client.retirement import QUIET, Retirement
from qkms_client.sync.runner import Runner
from qkms_client.transport.client_state import new_request_id
from qkms_client.types import Key, KeyVersion


class RetiringCalls(Runner):
    """Retires a version in two steps, by default at least a day apart."""

    def retire_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        quiet: timedelta = QUIET,
        timeout: float | None = None,
    ) -> Retirement:
        """Takes the next step towards destroying a version that is no longer needed. Call it again later.

        Before the first call, rotate the key and rewrap all data under the version. The first call disables the
        version; `enable_version` reverts that. After `quiet`, if no node in the profile has refused a call that
        needed it, the next call schedules the destruction with the cluster's grace period; `restore_version`
        reverts that. Requires `audit.query`. Raises VersionIsPrimary.
        """
        ids = (new_request_id(None), new_request_id(None))
        flow = flows.retire_version(self._rules, key, version, quiet, datetime.now(UTC), ids, timeout)
        return self._run(flow)
