"""Stops the clock of the consensus engine."""

import pytest
from pysyncobj import syncobj as library


class EngineClock:
    """A clock that only moves when told to."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1000.0
        monkeypatch.setattr(library, "monotonicTime", lambda: self.now)
