"""Disk faults: system calls that fail on demand, and folders that are reverted to an earlier image.

A C shim intercepts the system calls of single processes.
`disk_shim/shim.h` describes the rules, which may change while the process runs.
"""

import shutil
import subprocess
from pathlib import Path

from qkms_chaos.faults.network import Unsupported
from qkms_dev.cluster.layout import Layout

SOURCES = Path(__file__).with_name("disk_shim")


class CompilerMissing(Exception):
    """There is no C compiler on this machine; the message names the remedy."""


def build_shim(folder: Path) -> Path:
    """Compiles the shim into `folder`. Raises CompilerMissing."""
    compiler = shutil.which("cc")
    if compiler is None:
        raise CompilerMissing("the disk shim needs a C compiler: install GCC 16 and the C library's headers")
    target = folder / "disk_shim.so"
    flags = ["-std=gnu23", "-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror"]
    sources = sorted(SOURCES.glob("*.c"))
    subprocess.run([compiler, *flags, "-o", target, *sources, "-ldl"], check=True)
    return target


class FaultyDisk:
    """The files below `folder` for a process that runs with `environment`."""

    def __init__(self, shim: Path, folder: Path) -> None:
        self._rules = folder.with_name(f"{folder.name}.rules")
        self._trace = folder.with_name(f"{folder.name}.trace")
        self.heal()
        self.environment = {
            "LD_PRELOAD": str(shim),
            "QKMS_DISK": str(folder),
            "QKMS_DISK_RULES": str(self._rules),
        }

    def fail(self, *rules: str) -> None:
        """Replaces all rules by these and restarts their counters."""
        # Renamed into place, because the shim detects new rules by their inode.
        aside = self._rules.with_suffix(".aside")
        aside.write_text("\n".join(rules))
        aside.replace(self._rules)

    def heal(self) -> None:
        """Removes all rules."""
        self.fail()

    def trace(self) -> None:
        """Records the calls of processes started from now on."""
        self.environment["QKMS_DISK_TRACE"] = str(self._trace)

    def calls(self) -> list[tuple[str, Path]]:
        """The recorded calls in order: name of the call and path of the file."""
        lines = self._trace.read_text().splitlines()
        return [(call, Path(path)) for call, _, path in (line.partition(" ") for line in lines)]


class DiskImages:
    """Saves node folders and restores them later, like a virtual machine that is reverted to a snapshot.

    One image per node. The node must be down while its image is saved or restored.
    """

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def keep(self, node: str) -> None:
        """Saves the current contents of the node's folder."""
        image = self._layout.folder / "images" / node
        shutil.rmtree(image, ignore_errors=True)
        shutil.copytree(self._layout.home(node), image)

    def restore(self, node: str) -> None:
        """Restores the saved folder of the node. Raises Unsupported if there is none."""
        image = self._layout.folder / "images" / node
        if not image.exists():
            raise Unsupported(f"there is no saved disk image of {node}")
        shutil.rmtree(self._layout.home(node))
        shutil.copytree(image, self._layout.home(node))
