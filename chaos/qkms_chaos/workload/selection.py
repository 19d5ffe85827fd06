"""Rotates a selection of keys in rounds. Each round is interrupted, and repeated with its request id."""

import random
import threading
from contextlib import suppress
from uuid import uuid4

from qkms_client import Client, KeyResult, KeySelection, Profile
from qkms_client.errors import Retryable

PREFIX = "selected-"
PAUSE_S = 0.1


class _Interrupted(Exception):
    """Ends a run like Ctrl-C, while other rotations are on their way."""


class SelectionRotator:
    """A client of its own, which creates its keys at once."""

    def __init__(self, profile: Profile, count: int, seed: int) -> None:
        self._client = Client(profile)
        self._count = count
        self._rng = random.Random(seed)  # noqa: S311
        self._rounds = 1
        self._request_id = uuid4()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="selection", daemon=True)
        for number in range(count):
            self._client.create_key(f"{PREFIX}{number}")

    def start(self) -> None:
        """Begins the rounds."""
        self._thread.start()

    def stop(self) -> None:
        """Leaves the current round unfinished."""
        self._stopped.set()
        self._thread.join()

    def finish(self) -> tuple[int, dict[str, int]]:
        """Finishes the last round in a healed cluster. Returns the number of rounds, and each key's rotations."""
        selection = KeySelection(prefix=PREFIX)
        with self._client as kms:
            kms.rotate_keys(selection, request_id=self._request_id)
            return self._rounds, {key.key_id: key.version_count - 1 for key in kms.select_keys(selection)}

    def _run(self) -> None:
        while not self._stopped.wait(PAUSE_S):
            with suppress(_Interrupted, Retryable):
                result = self._client.rotate_keys(
                    KeySelection(prefix=PREFIX), on_result=self._interrupt_at_times, request_id=self._request_id
                )
                if not result.failures:
                    self._rounds += 1
                    self._request_id = uuid4()

    def _interrupt_at_times(self, result: KeyResult) -> None:
        if not result.key.replayed and self._rng.random() < 1 / self._count:
            raise _Interrupted
