"""Searches the disks and the logs of a run for every root and every key version that a node has made."""

from base64 import b64encode
from collections.abc import Callable
from typing import Any

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_node.keys.root import commitment
from qkms_node.keys.secret import RootSecret, VersionSecret
from qkms_node.keys.version import wrap_version


class Secrecy:
    """Holds `no-secret-on-disk`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._secrets: dict[bytes, str] = {}
        for function in (commitment, wrap_version):
            cluster.runtime.substitute(function, self._watch(function))

    def search(self) -> None:
        """Reports a breach if a secret is anywhere in clear."""
        runtime = self._cluster.runtime
        places = {"the logs": "\n".join(details for *_, details in runtime.timeline).encode()}
        for host in self._cluster.hosts.values():
            places |= {name: data.rstrip(b"\0") for name, data in host.disk.image().items()}
        for secret, kind in self._secrets.items():
            forms = (secret, secret.hex().encode(), b64encode(secret), repr(secret)[2:-1].encode())
            for place, data in places.items():
                if any(form in data for form in (forms if place == "the logs" else forms[:1])):
                    runtime.breach("no-secret-on-disk", f"a {kind} is in {place} in clear")

    def _watch(self, function: Callable[..., bytes]) -> Callable[..., bytes]:
        def watch(*arguments: Any, **named: Any) -> bytes:
            for secret in arguments:
                if isinstance(secret, RootSecret | VersionSecret):
                    self._secrets[bytes(secret.reveal())] = type(secret).__name__
            return function(*arguments, **named)

        return watch
