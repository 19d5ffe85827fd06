"""Writes the key to a file, for any program that reads its key from one.

The file is replaced atomically, with mode 0600. The previous key stays next to it as `<name>.previous`, for
readers that must still decrypt what the other end sent under it. An optional command runs after each change,
without a shell, with the key's id in QKMS_KEY_ID. The key is in clear in the file: put it on a tmpfs such as /run.
"""

import base64
import os
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from qkms.fs import lookup
from qkms.fs.atomic import replace_durably, write_temporary
from qkms.fs.targets import resolve_target
from qkms_client.agent.rotation import AgreedKey
from qkms_client.agent.target import Target, TargetFailed

PREVIOUS = ".previous"
COMMAND_TIMEOUT_S = 30.0
ENCODINGS: dict[str, Callable[[bytes], bytes]] = {
    "raw": bytes,
    "hex": lambda key: key.hex().encode() + b"\n",
    "base64": lambda key: base64.b64encode(key) + b"\n",
}


class FileTarget(Target):
    """The file at `path`, in one of ENCODINGS; `command` runs after each change."""

    def __init__(self, path: Path, encoding: str, command: Sequence[str] = ()) -> None:
        self._path = path
        self._encode = ENCODINGS[encoding]
        self._command = tuple(command)

    def check(self) -> None:
        """See Target."""
        try:
            folder = resolve_target(self._path).parent
            is_writable = lookup.is_dir(folder) and os.access(folder, os.W_OK | os.X_OK)
        except OSError as error:
            raise TargetFailed(f"{error.filename}: {error.strerror}") from error
        if not is_writable:
            raise TargetFailed(f"{self._path}: cannot create a file there; check the folder and its owner")

    def install(self, key: AgreedKey) -> None:
        """See Target."""
        content = self._encode(key.key)
        try:
            path = resolve_target(self._path)
            if (old := self._read()) == content:
                return
            self._replace(path, old, content)
        except OSError as error:
            raise TargetFailed(f"{self._path}: {error.strerror}; check the folder and its owner") from error
        if self._command:
            self._run(key)

    def _read(self) -> bytes | None:
        try:
            return self._path.read_bytes()
        except FileNotFoundError:
            return None

    def _replace(self, path: Path, old: bytes | None, content: bytes) -> None:
        temporary = path.with_name(path.name + ".new")
        try:
            write_temporary(temporary, content)
            if old is not None:
                replace_durably(self._path.with_name(self._path.name + PREVIOUS), old)
        except OSError:
            temporary.unlink(missing_ok=True)
            raise
        temporary.rename(path)

    def _run(self, key: AgreedKey) -> None:
        environment = os.environ | {"QKMS_KEY_ID": key.key_id, "QKMS_KEY_GRADE": key.grade}
        try:
            done = subprocess.run(
                self._command,
                env=environment,
                check=False,
                timeout=COMMAND_TIMEOUT_S,
                stdin=subprocess.DEVNULL,
                process_group=0,  # shields it from Ctrl-C, which is for the agent
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise TargetFailed(f"{self._command[0]}: {error}") from error
        if done.returncode != 0:
            raise TargetFailed(f"{self._command[0]} exited with status {done.returncode}; the key is installed")
