"""Finds the processes that work on a folder. Reads /proc, so it works on Linux only."""

from pathlib import Path


def at_work_on(folder: Path) -> list[str]:
    """Command lines of running processes that contain the folder's path."""
    found = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = entry.read_bytes().replace(b"\0", b" ").decode("utf-8", "replace")
        except OSError:  # the process has ended
            continue
        if str(folder) in command:
            found.append(command)
    return found
