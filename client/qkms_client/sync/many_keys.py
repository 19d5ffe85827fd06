"""Changes all keys of a selection, with one call to the cluster for each key.

Each key's request id is derived from that of the run. So a second run sends the same requests, and the cluster
answers those that have taken effect from its memory, whichever node leads by then. The client stores nothing.
"""

# Generated from aio/many_keys.py by `make sync-client`: edit that file.
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from itertools import takewhile
from typing import Any
from uuid import UUID

from qkms_client.errors import QkmsError
from qkms_client.flows.audit.usage import Survey
from qkms_client.flows.keys import retirement
from qkms_client.flows.keys.many import IN_FLIGHT, Run, rotate_listed, select_page
from qkms_client.sync.keys import KeyCalls
from qkms_client.sync.lifecycle import LifecycleCalls
from qkms_client.transport.base_client import new_request_id
from qkms_client.types import Key
from qkms_client.types.algorithms import SIGNATURES
from qkms_client.types.names import derive_request_id
from qkms_client.types.retirement import QUIET
from qkms_client.types.selection import KeyResult, KeySelection, SelectionResult


class ManyKeysCalls(KeyCalls, LifecycleCalls):
    """Methods that change all keys of a selection. `timeout` applies to each call to the cluster."""

    def select_keys(self, selection: KeySelection, *, timeout: float | None = None) -> Iterator[Key]:
        """Yields the keys that `rotate_keys` and its like would change, and changes nothing.

        Args:
            selection: The keys to yield.
        """
        token: str | None = ""
        while token is not None:
            keys, token = self._run(select_page(self._shared, selection, token, timeout))
            yield from keys

    def rotate_keys(
        self,
        selection: KeySelection,
        *,
        gradual: bool = False,
        immediately: bool = False,
        on_result: Callable[[KeyResult], object] | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> SelectionResult:
        """Rotates every selected key, and goes on if one fails. The caller needs `keys.list` too.

        To finish an interrupted run, repeat it with the same `request_id` within 24 hours. No key then rotates
        twice, even after a failover.

        Args:
            selection: The keys to rotate.
            gradual: For keys that sign, uses `begin_rotation`. Other keys rotate at once.
            immediately: Ignores the keys' `lead_time`, for emergencies.
            on_result: Gets the result of each key, in order of name.

        Raises:
            KeyNotFound: No key matches the selection.
            QkmsError: The run has stopped early, because the cluster is unavailable or an approval is missing. The
                error has the run's `request_id`.

        Example:
            >>> from qkms_client import KeySelection
            >>> result = kms.rotate_keys(KeySelection(prefix="pay"))
            >>> result.done, result.failures
            (1, {})
        """
        if gradual and immediately:
            raise ValueError("gradual excludes immediately")

        def rotate(key: Key, identifier: str) -> KeyResult:
            if gradual and key.algorithm in SIGNATURES:
                return KeyResult(self.begin_rotation(key, request_id=identifier, timeout=timeout))
            flow = rotate_listed(self._shared, key, identifier, timeout, immediately=immediately)
            return KeyResult(self._run(flow))

        return self._change_each(selection, rotate, on_result, request_id, timeout)

    def disable_keys(
        self,
        selection: KeySelection,
        *,
        on_result: Callable[[KeyResult], object] | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> SelectionResult:
        """Disables every selected key. It runs, fails and is repeated like `rotate_keys`.

        Args:
            selection: The keys to disable.
            on_result: Gets the result of each key.
        """

        def disable(key: Key, identifier: str) -> KeyResult:
            return KeyResult(self.disable_key(key, request_id=identifier, timeout=timeout))

        return self._change_each(selection, disable, on_result, request_id, timeout)

    def enable_keys(
        self,
        selection: KeySelection,
        *,
        on_result: Callable[[KeyResult], object] | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> SelectionResult:
        """Enables every selected key. It runs, fails and is repeated like `rotate_keys`.

        Args:
            selection: The keys to enable.
            on_result: Gets the result of each key.
        """

        def enable(key: Key, identifier: str) -> KeyResult:
            return KeyResult(self.enable_key(key, request_id=identifier, timeout=timeout))

        return self._change_each(selection, enable, on_result, request_id, timeout)

    def update_keys(
        self,
        selection: KeySelection,
        *,
        on_result: Callable[[KeyResult], object] | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
        **settings: Any,
    ) -> SelectionResult:
        """Changes the settings of every selected key. It runs, fails and is repeated like `rotate_keys`.

        Args:
            selection: The keys to change.
            on_result: Gets the result of each key.
            settings: The settings, as for `update_key`.
        """
        # An iterator would be used up by the first key.
        settings = {name: list(each) if isinstance(each, Iterator) else each for name, each in settings.items()}

        def update(key: Key, identifier: str) -> KeyResult:
            return KeyResult(self.update_key(key, request_id=identifier, timeout=timeout, **settings))

        return self._change_each(selection, update, on_result, request_id, timeout)

    def retire_older_versions(
        self,
        selection: KeySelection,
        *,
        quiet: timedelta = QUIET,
        on_result: Callable[[KeyResult], object] | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> SelectionResult:
        """Takes the next step of `retire_version` for all versions but the primary and a staged one of each key.

        It runs, fails and is repeated like `rotate_keys`. A key also fails if one of its versions is still needed.
        One request id takes one step for each version, so give the second run another.

        Args:
            selection: The keys whose versions to retire.
            quiet: How long a version must be disabled without any member refusing a call that needed it.
            on_result: Gets the result of each key.
        """
        survey = Survey()

        def retire(key: Key, identifier: str) -> KeyResult:
            return self._run(retirement.retire_older(self._shared, key, quiet, identifier, survey, timeout))

        return self._change_each(selection, retire, on_result, request_id, timeout)

    def _change_each(
        self,
        selection: KeySelection,
        change: Callable[[Key, str], KeyResult],
        on_result: Callable[[KeyResult], object] | None,
        request_id: str | UUID | None,
        timeout: float | None,
    ) -> SelectionResult:
        run = Run(new_request_id(request_id))

        def attempt(key: Key) -> KeyResult:
            try:
                return change(key, derive_request_id(run.request_id, key.key_id))
            except QkmsError as error:
                return KeyResult(key, error)

        def change_part(keys: list[Key]) -> None:
            remaining = takewhile(lambda _: run.stopped_by is None, keys)
            with closing(self._in_order(attempt, remaining, IN_FLIGHT)) as results:
                for result in results:
                    run.add(result)
                    if on_result is not None:
                        self._settle(on_result(result))

        token: str | None = ""
        while token is not None and run.stopped_by is None:
            try:
                keys, token = self._run(select_page(self._shared, selection, token, timeout))
            except QkmsError as error:
                run.stopped_by = error
            else:
                # The first key goes alone, so that a mistake or a refused approval ends the run after one request.
                change_part(keys[:1])
                change_part(keys[1:])
        return run.finish()
