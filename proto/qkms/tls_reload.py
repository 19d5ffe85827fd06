"""Rebuilds a TLS context, or anything else that is made from files, when the files change."""

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Generic, TypeVar

from qkms.programs.files import stamp
from qkms.tls import TlsFilesError

T = TypeVar("T")


class Reloader(Generic[T]):
    """Holds what `build` makes from the files at `paths`. Any thread may use it.

    While `build` raises TlsFilesError, as in the middle of a renewal, the previous value stays, and `on_unusable`
    gets the reason once per change of the files. Raises TlsFilesError if the first files are unusable.
    """

    def __init__(
        self,
        paths: Sequence[Path],
        build: Callable[[], T],
        on_unusable: Callable[[str], object],
        on_reloaded: Callable[[], object] = lambda: None,
    ) -> None:
        self._paths = paths
        self._build = build
        self._on_unusable = on_unusable
        self._on_reloaded = on_reloaded
        self._lock = threading.RLock()
        self._seen = stamp(*paths)
        self._value = build()

    def get_current(self) -> T:
        """Returns the value for the files as they are now: the same object until they change."""
        with self._lock:
            if stamp(*self._paths) != self._seen:
                self.reload()
            return self._value

    def reload(self) -> bool:
        """Reads the files, whether or not they have changed. Returns whether they are usable."""
        with self._lock:
            self._seen = stamp(*self._paths)
            try:
                self._value = self._build()
            except TlsFilesError as problem:
                self._on_unusable(str(problem))
                return False
            self._on_reloaded()
            return True
