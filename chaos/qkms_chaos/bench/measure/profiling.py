"""Samples a running node with py-spy, and summarizes where its threads spend their time."""

import shutil
import subprocess
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rich.table import Table

RATE_HZ = 250
SHOWN = 30


class ProfileFailed(Exception):
    """py-spy is missing or failed; the message has the remedy."""


def find_profiler() -> str:
    """The path of py-spy. Raises ProfileFailed."""
    found = shutil.which("py-spy")
    if found is None:
        raise ProfileFailed("--profile needs py-spy on PATH (uv tool install py-spy), and root to read the node")
    return found


def record(pid: int, file: Path, seconds: int, load: Callable[[float], object]) -> None:
    """Writes folded stacks, as flame graph tools read them, while `load` runs. Raises ProfileFailed."""
    command = [find_profiler(), "record", "--pid", str(pid), "--output", str(file), "--format", "raw"]
    command += ["--duration", str(seconds), "--rate", str(RATE_HZ), "--nonblocking", "--function"]
    with ThreadPoolExecutor(1) as pool:
        loading = pool.submit(load, seconds + 0.5)
        done = subprocess.run(command, capture_output=True, text=True)
        loading.result()
    if done.returncode:
        raise ProfileFailed(f"py-spy failed; it needs root, because a node forbids tracing: {done.stderr[-300:]}")


def summarize(file: Path) -> Table:
    """The functions with the most samples of their own, which include the native code that they call."""
    own = Counter[str]()
    inclusive = Counter[str]()
    for line in file.read_text().splitlines():
        stack, _, samples = line.rpartition(" ")
        functions = stack.split(";")
        own[functions[-1]] += int(samples)
        inclusive.update(dict.fromkeys(functions, int(samples)))
    total = own.total()
    table = Table("own", "with callees", "function", title=f"{file}: {total} samples", box=None)
    for function, count in own.most_common(SHOWN):
        table.add_row(f"{count / total:.1%}", f"{inclusive[function] / total:.1%}", function or "(native code)")
    return table
