"""Rebuilds a TLS context, or anything else that is made from files, when the files change."""

import threading
import time
from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path

from qkms.fs.atomic import stamp
from qkms.tls import TlsFilesError

RETRY_S = 0.4
"""How soon unusable files are read again although they have not changed: the error may be transient."""


class Reloader[T]:
    """Holds what `build` makes from the files at `paths`. Any thread may use it.

    While `build` raises `error`, as in the middle of a renewal, the previous value stays, and `on_unusable`
    gets the reason once per change of the files. Raises `error` if the first files are unusable.
    """

    def __init__(
        self,
        paths: Sequence[Path],
        build: Callable[[], T],
        on_unusable: Callable[[str], object],
        on_reloaded: Callable[[], object] = lambda: None,
        error: type[Exception] = TlsFilesError,
    ) -> None:
        self._paths = paths
        self._build = build
        self._on_unusable = on_unusable
        self._on_reloaded = on_reloaded
        self._error = error
        self._lock = threading.RLock()
        self._seen = stamp(*paths)
        self._retry_at = inf
        self._value = build()

    def get_current(self) -> T:
        """Returns the value for the files as they are now: the same object until they change."""
        with self._lock:
            if stamp(*self._paths) != self._seen:
                self.reload()
            elif time.monotonic() >= self._retry_at:
                self._rebuild()
            return self._value

    def reload(self) -> bool:
        """Reads the files, whether or not they have changed. Returns whether they are usable."""
        with self._lock:
            self._seen = stamp(*self._paths)
            if (problem := self._rebuild()) is not None:
                self._on_unusable(problem)
            return problem is None

    def _rebuild(self) -> str | None:
        """Returns why the files are unusable, if they are."""
        try:
            self._value = self._build()
        except self._error as problem:
            self._retry_at = time.monotonic() + RETRY_S
            return str(problem)
        self._retry_at = inf
        self._on_reloaded()
        return None
