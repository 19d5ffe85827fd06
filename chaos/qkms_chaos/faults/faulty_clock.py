"""A settable wall clock for single processes, based on libfaketime. Monotonic time is not affected.

The process reads the offset from a file once a second.
"""

import os
from pathlib import Path

from qkms_chaos.faults.network import Unsupported

LIBRARIES = (
    Path("/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"),
    Path("/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"),
    Path("/usr/lib/faketime/libfaketimeMT.so.1"),
)

_SITECUSTOMIZE = """\
import select, time
time.sleep = lambda seconds: select.select([], [], [], seconds) and None
"""
"""Python sleeps until a monotonic time. libfaketime shifts that time although it leaves the monotonic clock alone,
so `time.sleep` would raise EINVAL."""


class FaultyClock:
    """The clock of processes that run with `environment`. Raises Unsupported if libfaketime is not installed."""

    def __init__(self, file: Path) -> None:
        library = next((path for path in LIBRARIES if path.exists()), None)
        if library is None:
            raise Unsupported("libfaketime is not installed: install your system's package faketime")
        self._file = file
        self.set(0.0)
        modules = file.with_suffix(".modules").absolute()
        modules.mkdir(exist_ok=True)
        (modules / "sitecustomize.py").write_text(_SITECUSTOMIZE)
        self.environment = {
            "PYTHONPATH": os.pathsep.join(filter(None, (str(modules), os.environ.get("PYTHONPATH")))),
            "LD_PRELOAD": str(library),
            "FAKETIME_TIMESTAMP_FILE": str(file),
            "FAKETIME_CACHE_DURATION": "1",
            "DONT_FAKE_MONOTONIC": "1",
            # Otherwise timed waits end at once, and so threads spin while they wait for the GIL.
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }

    def set(self, offset_s: float) -> None:
        """Sets the clock's offset; negative values put it back."""
        aside = self._file.with_suffix(".aside")
        aside.write_text(f"{offset_s:+.3f}\n")
        aside.replace(self._file)
