"""Searches all that a run has written to disks and logs for the roots and key versions that nodes have made."""

from base64 import b64encode
from collections.abc import Callable
from typing import Any

from qkms_chaos.simulation.cluster.checks.haystack import Haystack
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.disk import Disk, Inode
from qkms_node.keys.hierarchy.root import commitment
from qkms_node.keys.hierarchy.version import wrap_version
from qkms_node.keys.secret import RootSecret, VersionSecret


class Secrecy:
    """Checks the invariant `no-secret-on-disk`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._secrets: dict[bytes, str] = {}
        for function in (commitment, wrap_version):
            cluster.runtime.substitute(function, self._watch(function))
        self._written: set[bytes] = set()
        write = Disk.write

        def watch_write(disk: Disk, inode: Inode, offset: int, data: bytes) -> None:
            self._written.add(data)
            write(disk, inode, offset, data)

        cluster.runtime.patch(Disk, "write", watch_write)

    def search(self) -> None:
        """Reports a breach if a secret is anywhere in clear."""
        runtime = self._cluster.runtime
        logs = "\n".join(details for *_, details in runtime.timeline).encode()
        binary = Haystack(b"".join(self._written))
        text = Haystack(logs + b"".join(data for data in self._written if data.isascii()))
        for secret, kind in self._secrets.items():
            spellings = (secret.hex().encode(), b64encode(secret)[:40], repr(secret)[2:-1].encode())
            if secret in binary or any(spelled in text for spelled in spellings):
                runtime.breach("no-secret-on-disk", f"a {kind} was written to a disk or a log in clear")

    def _watch(self, function: Callable[..., bytes]) -> Callable[..., bytes]:
        def watch(*arguments: Any, **named: Any) -> bytes:
            for secret in arguments:
                if isinstance(secret, RootSecret | VersionSecret):
                    self._secrets[bytes(secret.reveal())] = type(secret).__name__
            return function(*arguments, **named)

        return watch
