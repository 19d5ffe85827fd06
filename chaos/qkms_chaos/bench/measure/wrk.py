"""Loads an HTTP/1.1 listener with wrk, which leaves more of the machine to the server than `load` does.

wrk counts over its whole run, so the figures include one handshake per connection, and no warm-up.
"""

import math
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from qkms_chaos.bench.measure.figures import MS, Cost
from qkms_chaos.bench.measure.load import TIMEOUT_S, CallsRefused, Endpoint, Request

_SCRIPT = """
local before, after = %(before)s, %(after)s
local count = 0

function request()
  if after == "" then return before end
  count = count + 1
  return before .. string.format("%%0%(digits)dx", count) .. after
end

function done(summary, latency)
  local e = summary.errors
  print(string.format("result %%d %%d %%d %%d %%d", summary.requests, e.connect + e.read + e.write + e.status
    + e.timeout, summary.bytes, summary.duration, latency:percentile(99)))
end
"""
_RESULT = re.compile(r"^result (\d+) (\d+) (\d+) (\d+) (\d+)$", re.MULTILINE)


def find() -> str:
    """The path of wrk. Raises CallsRefused."""
    if (found := shutil.which("wrk")) is None:
        raise CallsRefused("--wrk needs wrk on PATH; install the Debian package wrk, or leave the option out")
    return found


def measure(
    endpoint: Endpoint, request: Request, unique: bytes, connections: int, seconds: float, minimum_bytes: int
) -> Cost:
    """Repeats a request for whole seconds, with other hexadecimal digits in place of `unique` each time.

    Raises CallsRefused if any call fails, or if the responses are shorter than `minimum_bytes` on average.
    """
    before, _, after = b"".join(request).partition(unique)
    command = [find(), "--threads=1", f"--connections={connections}", f"--duration={math.ceil(seconds)}"]
    with tempfile.TemporaryDirectory(prefix="qkms-wrk-") as folder:  # private, because the script has the token
        script = Path(folder, "calls.lua")
        script.write_text(_SCRIPT % {"before": _quote(before), "after": _quote(after), "digits": len(unique)})
        command += [f"--timeout={TIMEOUT_S:.0f}", f"--script={script}", f"https://{endpoint.address}"]
        used_s = endpoint.read_cpu_s()
        done = subprocess.run(command, capture_output=True, text=True)
        used_s = endpoint.read_cpu_s() - used_s
    if (result := _RESULT.search(done.stdout)) is None:
        raise CallsRefused(f"{endpoint.address}: wrk failed: {done.stderr[-300:]}")
    count, failed, received, elapsed_us, p99_us = map(int, result.groups())
    if failed or not count or received < count * minimum_bytes:
        raise CallsRefused(f"{endpoint.address}: {failed} of {count} calls failed; {received} bytes arrived")
    return Cost(count / elapsed_us * 1e6, used_s / count * 1e6, "", p99_us / MS, endpoint.read_peak_bytes())


def _quote(text: bytes) -> str:
    """A string literal of Lua."""
    return '"' + "".join(f"\\{byte:03d}" for byte in text) + '"'
