"""Sets the pre-shared key of a WireGuard peer with `wg set`; each handshake mixes it with X25519.

A new key takes effect at the next handshake, at most two minutes later; until then traffic uses the keys of the
last one. A handshake while only one end has the new key fails, and WireGuard retries it. The key goes to `wg`
through a pipe, never in an argument or a file.

`wg set` would create an unknown peer, so the peer is looked up first. `wg setconf`, newer releases of `wg
syncconf` and `wg-quick` remove a key that is not in their file; WireGuard works without one if both ends do.
"""

import base64
import subprocess

from qkms_client.agent.rotation import AgreedKey
from qkms_client.agent.target import Target, TargetFailed

TIMEOUT_S = 10.0
NO_KEY = "(none)"


class WireGuardTarget(Target):
    """The peer `public_key` (base64) of an interface; `program` is wireguard-tools' `wg`."""

    def __init__(self, interface: str, public_key: str, program: str = "wg") -> None:
        self._interface = interface
        self._public_key = public_key
        self._program = program

    def check(self) -> None:
        """See Target."""
        self._read_key()

    def install(self, key: AgreedKey) -> None:
        """See Target."""
        self._read_key()
        peer = ("peer", self._public_key, "preshared-key", "/dev/stdin")
        self._run("set", self._interface, *peer, data=base64.b64encode(key.key) + b"\n")

    def diagnose(self, key: AgreedKey) -> str:
        """See Target."""
        found = self._read_key()
        if found == base64.b64encode(key.key).decode():
            return ""
        what = "no pre-shared key" if found == NO_KEY else "another pre-shared key"
        return f"peer {self._public_key} of {self._interface} had {what}: another program has changed it"

    def _read_key(self) -> str:
        """The peer's current key, or NO_KEY. Raises TargetFailed if there is no such peer."""
        shown = self._run("show", self._interface, "preshared-keys")
        peers = dict(line.split("\t", 1) for line in shown.splitlines())
        if self._public_key not in peers:
            others = ", ".join(peers) or "none"
            raise TargetFailed(
                f"{self._interface} has no peer {self._public_key}; its peers are: {others}. Add it, or give "
                "the public key of the other end's interface"
            )
        return peers[self._public_key]

    def _run(self, *arguments: str, data: bytes = b"") -> str:
        try:
            done = subprocess.run(
                (self._program, *arguments),
                input=data,
                capture_output=True,
                check=False,
                timeout=TIMEOUT_S,
                process_group=0,  # shields it from Ctrl-C, which is for the agent
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise TargetFailed(f"{self._program}: {error}; install wireguard-tools, run as root") from None
        if done.returncode != 0:
            problem = done.stderr.decode(errors="replace").strip()[:200]
            raise TargetFailed(f"{self._interface}: {problem or f'wg exited with status {done.returncode}'}")
        return done.stdout.decode()
