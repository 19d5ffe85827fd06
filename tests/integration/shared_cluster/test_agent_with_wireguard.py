"""`qkms-agent wireguard` at both ends of a real WireGuard tunnel, with rotating pre-shared keys."""

import base64
import json
import os
import re
import secrets
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from networks import namespaces
from networks.namespaces import Host, two_hosts
from qkms_client.agent import installer
from qkms_client.agent.events import Reporter
from qkms_client.agent.rotation import AgreedKey, Turn
from qkms_client.agent.wireguard import WireGuardTarget
from qkms_client.profile import load_profile
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from real_clusters import agents
from runbooks.walkthrough import read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAITS_S = 40.0
INSIDE = ("198.51.100.1", "198.51.100.2")  # TEST-NET-2
TOOLS = Path(__file__).resolve().parents[3] / ".tools" / "bin"


def wireguard() -> str | None:
    """The userspace implementation, for kernels without WireGuard."""
    return shutil.which("wireguard-go") or shutil.which("wireguard", path=str(TOOLS))


@dataclass(frozen=True)
class End:
    """WireGuard in one namespace."""

    host: Host
    interface: str
    public_key: str
    inside: str

    def shared_key(self) -> str:
        shown = self.host.run("wg", "show", self.interface, "preshared-keys")
        return shown.split()[1]


@pytest.fixture(scope="module")
def tunnel() -> Iterator[Sequence[End]]:
    """A working tunnel between two hosts, without a pre-shared key."""
    problem = namespaces.missing()
    program = wireguard()
    if not problem and (program is None or shutil.which("wg") is None or not Path("/dev/net/tun").exists()):
        problem = "WireGuard is not installed, or there is no /dev/net/tun: run `make test-tools` as root"
    if problem:
        pytest.skip(problem)
    assert program is not None
    with two_hosts(f"qk{secrets.token_hex(3)}") as hosts, ExitStack() as running:
        ends = []
        for host, inside in zip(hosts, INSIDE, strict=True):
            interface = f"wg{host.name[-9:]}"
            process = subprocess.Popen(
                host.inside(program, "--foreground", interface),
                env=os.environ | {"LOG_LEVEL": "error"},
                stdout=subprocess.DEVNULL,
            )
            running.callback(process.wait, patient(10))
            running.callback(process.terminate)
            wait_for("WireGuard to start", lambda i=interface: started(i), WAITS_S)
            private = base64.b64encode(secrets.token_bytes(32))
            host.run("wg", "set", interface, "listen-port", "51820", "private-key", "/dev/stdin", data=private)
            public = host.run("wg", "show", interface, "public-key").strip()
            ends.append(End(host, interface, public, inside))
        for end, other in (ends, ends[::-1]):
            where = ("endpoint", f"{other.host.address}:51820", "allowed-ips", f"{other.inside}/32")
            end.host.run("wg", "set", end.interface, "peer", other.public_key, *where)
            end.host.run("ip", "address", "add", f"{end.inside}/24", "dev", end.interface)
            end.host.run("ip", "link", "set", end.interface, "up")
        yield ends


def started(interface: str) -> None:
    # Not with `wg`: it deletes the socket if the program has bound it, but does not listen yet.
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            connection.connect(f"/var/run/wireguard/{interface}.sock")
        except OSError as error:
            raise NotYet(str(error)) from error


def agent(
    world: World, end: End, other: End, names: tuple[str, str], log: Path, period: str = agents.PERIOD_S
) -> AbstractContextManager[None]:
    """`qkms-agent wireguard` at one end, as the first of the two services."""
    command = ("wireguard", end.interface, other.public_key)
    return agents.agent(
        world,
        names,
        log,
        command,
        ("--json", "--tunnel", end.interface[:8], "--required-grade", "qkd+pqc", "--period", period),
    )


def installed(log: Path) -> list[str]:
    """Ids of the keys that an agent reports as installed."""
    events = [json.loads(line) for line in log.read_text().splitlines()]
    return [event["key_id"] for event in events if event["event"] == "installed"]


def agreed(ends: Sequence[End], *, but: frozenset[str] = frozenset()) -> str:
    """Waits until both ends have the same pre-shared key, not one of `but`; returns it."""

    def look() -> str:
        one, other = (end.shared_key() for end in ends)
        if one != other or one == "(none)" or one in but:
            raise NotYet("the ends do not share a new key")
        return one

    return wait_for("both ends to have one pre-shared key", look, WAITS_S)


def test_a_real_tunnel_runs_under_keys_of_the_cluster(
    healthy: World, tunnel: Sequence[End], tmp_path: Path
) -> None:
    one, other = tunnel
    logs = tmp_path / "one", tmp_path / "other"
    with (
        agent(healthy, one, other, ("ledger", "payments"), logs[0]),
        agent(healthy, other, one, ("payments", "ledger"), logs[1]),
    ):
        first = agreed(tunnel)
        wait_for("a handshake under the pre-shared key", lambda: pinged(one, other), WAITS_S)
        second = agreed(tunnel, but=frozenset({first}))
        wait_for("an answer under the next one", lambda: pinged(one, other), WAITS_S)
        third = agreed(tunnel, but=frozenset({first, second}))
        wait_for("the tunnel to be whole again", lambda: pinged(one, other), WAITS_S)
    assert len({first, second, third}) == 3
    ids = [installed(log) for log in logs]
    assert len(ids[0]) >= 3
    assert set(ids[0]) <= set(ids[1])
    logged = "".join(log.read_text() for log in logs)
    assert not any(key in logged for key in (first, second, third))


@pytest.mark.soak(reason="the other tests cover the agent; this one checks the order of the steps in the guide")
def test_a_tunnel_goes_from_its_own_key_to_the_agents_and_back(
    healthy: World, tunnel: Sequence[End], tmp_path: Path
) -> None:
    one, other = tunnel
    own = base64.b64encode(secrets.token_bytes(32))

    def set_own_key(end: End, peer: End) -> None:
        end.host.run("wg", "set", end.interface, "peer", peer.public_key, "preshared-key", "/dev/stdin", data=own)

    def restart(end: End, peer: End) -> None:
        """Loads the peer as from a file, and so forgets the session."""
        end.host.run("wg", "set", end.interface, "peer", peer.public_key, "remove")
        where = ("endpoint", f"{peer.host.address}:51820", "allowed-ips", f"{peer.inside}/32")
        end.host.run("wg", "set", end.interface, "peer", peer.public_key, *where)
        set_own_key(end, peer)

    set_own_key(one, other)
    set_own_key(other, one)
    with (
        agent(healthy, one, other, ("ledger", "payments"), tmp_path / "one"),
        agent(healthy, other, one, ("payments", "ledger"), tmp_path / "other"),
    ):
        agreed(tunnel, but=frozenset({own.decode()}))
    restart(one, other)
    with pytest.raises(NotYet):
        pinged(one, other)
    set_own_key(other, one)
    wait_for("an answer under the tunnel's own key", lambda: pinged(one, other), WAITS_S)


def test_a_key_that_a_reload_removed_is_put_back(healthy: World, tunnel: Sequence[End], tmp_path: Path) -> None:
    one, other = tunnel
    logs = tmp_path / "one", tmp_path / "other"
    before = frozenset({one.shared_key()})
    period = agents.long_period()
    with (
        agent(healthy, one, other, ("ledger", "payments"), logs[0], period=period),
        agent(healthy, other, one, ("payments", "ledger"), logs[1], period=period),
    ):
        key = agreed(tunnel, but=before)
        for end in tunnel:
            lines = end.host.run("wg", "showconf", end.interface).splitlines(keepends=True)
            kept = "".join(line for line in lines if not line.startswith("PresharedKey"))
            end.host.run("wg", "setconf", end.interface, "/dev/stdin", data=kept.encode())
        assert agreed(tunnel) == key
        wait_for("both agents to report it", lambda: told(logs, "had no pre-shared key"), WAITS_S)
    assert key not in "".join(log.read_text() for log in logs)


def reboot(tunnel: Sequence[End], *, with_keys: bool) -> None:
    """Loads each end's file, which ends the session. `with_keys`: the files have what the guide asks for."""
    [addition] = read_blocks("integrations/tunnels.md", "WireGuard")
    for end in tunnel:
        text = re.sub("PresharedKey.*\n", "", end.host.run("wg", "showconf", end.interface))
        if with_keys:
            text = text.replace("[Peer]\n", re.sub("KEY_OF_.*", end.host.run("wg", "genpsk"), addition))
        end.host.run("wg", "setconf", end.interface, "/dev/stdin", data=text.encode())


def test_no_traffic_passes_after_a_reboot_until_the_agents_have_a_key(
    healthy: World, tunnel: Sequence[End], tmp_path: Path
) -> None:
    one, other = tunnel
    logs = tmp_path / "one", tmp_path / "other"
    reboot(tunnel, with_keys=True)
    assert not one.host.reaches(other.inside, 1)
    period = agents.long_period()
    with (
        agent(healthy, one, other, ("ledger", "payments"), logs[0], period=period),
        agent(healthy, other, one, ("payments", "ledger"), logs[1], period=period),
    ):
        wait_for("both agents to report a key", lambda: told(logs, "installed"), WAITS_S)
        wait_for("an answer under that key", lambda: pinged(other, one), WAITS_S)
    assert "unprotected" not in logs[0].read_text() + logs[1].read_text()


@pytest.mark.parametrize("has_login", [False, True])
def test_a_peer_without_a_key_is_closed_while_the_cluster_is_away(
    healthy: World, tunnel: Sequence[End], tmp_path: Path, has_login: bool
) -> None:
    """The agent runs in the namespace, from which it cannot reach the cluster."""
    one, other = tunnel
    profile = healthy.cluster.layout.service_profile("ledger")
    if has_login:
        ca = load_profile(profile).ca
        (tmp_path / "token").write_text("a.b.c")
        profile = tmp_path / "profile.toml"
        profile.write_text(f'ca = "{ca}"\n[login]\naddresses = ["127.0.0.1:9203"]\ntoken_file = "token"\n')
    reboot(tunnel, with_keys=False)
    command = (sys.executable, "-m", "qkms_client.agent", "wireguard", one.interface, other.public_key)
    options = ("--profile", str(profile), "--tunnel", "a-b", "--peer-agent", "spiffe://qkms.dev/service/payments")

    def closed() -> None:
        if one.shared_key() == "(none)":
            raise NotYet("the peer has no key")

    with subprocess.Popen(one.host.inside(*command, *options), stdout=subprocess.PIPE, text=True) as process:
        try:
            wait_for("the agent to set a key", closed, WAITS_S)
            assert not other.host.reaches(one.inside, 1)
            output = next(line for line in process.stdout or () if line.startswith("unprotected"))
        finally:
            process.kill()
    assert "sets a random key" in output
    assert one.shared_key() not in output


def test_a_key_is_not_reported_as_installed_while_a_session_without_one_goes_on(
    tunnel: Sequence[End], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = tunnel
    monkeypatch.setattr(installer, "CHECK_S", 0)
    monkeypatch.setattr(installer, "SWITCHING_CHECK_S", 0)
    key = AgreedKey("a-b/1.0", secrets.token_bytes(32), "PQC")
    events: list[str] = []
    reporter = Reporter("a-b", lambda event, **fields: events.append(f"{event} {fields.get('problem')}"))
    # The control sockets of wireguard-go are the same in every namespace.
    target = WireGuardTarget(one.interface, other.public_key)
    agent_of_one = installer.Installer(target, reporter)
    reboot(tunnel, with_keys=False)
    wait_for("an answer without a key", lambda: pinged(one, other), WAITS_S)
    agent_of_one.check()
    assert re.fullmatch("unprotected .* a different one at each end", *events)

    for each in (replace(key, key=bytes(range(32))), key):  # the session survives a rotation too
        agent_of_one.install(each, Turn(1), begins=True)
        agent_of_one.activate()
        agent_of_one.check()
    assert re.fullmatch("unprotected .* ends within three minutes", *events[1:])
    with monkeypatch.context() as later:
        later.setattr("qkms_client.agent.wireguard.SESSION_S", 0)
        assert target.activate(begins=True), "an idle tunnel has no further handshake"

    time.sleep(1)  # `wg` gives a handshake's time in seconds
    reboot([other], with_keys=False)
    WireGuardTarget(other.interface, one.public_key).install(key)
    wait_for("a handshake under the key", lambda: pinged(other, one), WAITS_S)
    agent_of_one.check()
    assert events[2:] == ["installed None"]


def test_a_mistyped_key_creates_no_peer_and_is_reported(
    healthy: World, tunnel: Sequence[End], tmp_path: Path
) -> None:
    one, other = tunnel
    before = one.host.run("wg", "show", one.interface, "peers")
    kept = other.shared_key()
    logs = tmp_path / "one", tmp_path / "other"
    mistyped = replace(other, public_key=base64.b64encode(secrets.token_bytes(32)).decode())
    with (
        agent(healthy, one, mistyped, ("ledger", "payments"), logs[0]),
        agent(healthy, other, one, ("payments", "ledger"), logs[1]),
    ):
        wait_for("the agent to report it", lambda: told(logs[:1], f"has no peer {mistyped.public_key}"), WAITS_S)
        wait_for("the other end to miss an offer", lambda: told(logs[1:], "no offer from"), WAITS_S)
    assert one.host.run("wg", "show", one.interface, "peers") == before
    assert other.shared_key() == kept
    assert not installed(logs[0]) + installed(logs[1])


def told(logs: Sequence[Path], text: str) -> None:
    for log in logs:
        if text not in log.read_text():
            raise NotYet(log.read_text()[-2000:])


def pinged(one: End, other: End) -> None:
    if not one.host.reaches(other.inside, 1):
        raise NotYet("no answer")
