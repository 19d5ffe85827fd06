"""The network between members: admission, delivery and lost connections, over real TLS on loopback."""

import pickle
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import pytest

from consensus_rigs.meshes import TIMING, Recorder, Reports, closing, run, start
from qkms_dev.cluster.waits import patient
from qkms_node.consensus.model.messages import Claim, Forward, Hello, Message, Probe
from qkms_node.consensus.model.settings import Limits, Tls
from qkms_node.consensus.net import mesh
from qkms_node.consensus.net.frames import frame
from qkms_node.consensus.net.identity import PeerRefused, node_id
from qkms_node.consensus.net.mesh import LINES, WINDOW_S, Mesh, ReportLimit
from qkms_node.consensus.net.sockets import Sockets


def test_members_connect_and_deliver_in_order(authority: Any, three_members: dict[str, str]) -> None:
    nodes = [start(three_members, me, authority.node(me))[0] for me in three_members]
    with closing(*nodes):
        run(nodes, lambda: all(len(n.up) == 2 for n in nodes))
        sent: list[Message] = [Probe(7, seq) for seq in range(500)]
        nodes[0].mesh.send("node-2", sent)
        nodes[2].mesh.send("node-2", [Forward(1, [b"x" * 200_000])])
        run(nodes, lambda: len(nodes[1].messages) == 501)
        assert [m for peer, m in nodes[1].messages if peer == "node-1"] == sent
        assert [m for peer, m in nodes[1].messages if peer == "node-3"] == [Forward(1, [b"x" * 200_000])]


def test_a_member_that_restarts_is_connected_again(authority: Any, three_members: dict[str, str]) -> None:
    one, two = (start(three_members, me, authority.node(me))[0] for me in ("node-1", "node-2"))
    with closing(one):
        run([one, two], lambda: "node-2" in one.up)
        two.mesh.close()
        run([one], lambda: not one.up)
        two = start(three_members, "node-2", authority.node("node-2"))[0]
        with closing(two):
            run([one, two], lambda: "node-2" in one.up and "node-1" in two.up)
            two.mesh.send("node-1", [Probe(1, 1)])
            run([one, two], lambda: one.messages == [("node-2", Probe(1, 1))])


def test_a_copy_of_a_member_does_not_break_a_route_that_is_in_use(authority, three_members, monkeypatch):
    monkeypatch.setattr(mesh, "_IN_USE_S", 3600)
    members = {name: three_members[name] for name in ("node-1", "node-2")}
    one, reports = start(members, "node-1", authority.node("node-1"))
    two = start(members, "node-2", authority.node("node-2"))[0]
    copy = start(members | {"node-2": three_members["node-3"]}, "node-2", authority.node("node-2"))[0]
    with closing(one, two, copy):
        run([one, two], lambda: one.up and two.up)
        two.mesh.send("node-1", [Probe(1, 1)])
        run([one, two], lambda: one.messages)
        run([one, two, copy], lambda: any("connected already" in each.get("problem", "") for _, each in reports))
        assert not one.losses
        monkeypatch.setattr(mesh, "_IN_USE_S", 0)  # the member has fallen silent, as after a loss of power
        run([one, two, copy], lambda: one.losses)


def test_a_removed_member_is_disconnected_and_reported_when_it_dials_again(authority, three_members):
    one, two = (start(three_members, me, authority.node(me))[0] for me in ("node-1", "node-2"))
    with closing(one, two):
        run([one, two], lambda: one.up and two.up)
        one.mesh.admit({"node-3": three_members["node-3"]})
        run([one, two], lambda: one.unknown == {"node-2"} and not two.up)
        assert not one.up


def test_a_peer_that_does_not_read_is_disconnected_at_the_queue_limit(
    authority: Any, three_members: dict[str, str]
) -> None:
    limits = Limits(peer_buffer_bytes=1_000_000)
    one, reports = start(three_members, "node-1", authority.node("node-1"), limits=limits)
    two = start(three_members, "node-2", authority.node("node-2"))[0]
    with closing(one, two):
        run([one, two], lambda: "node-2" in one.up)
        for _ in range(1000):
            if one.losses:
                break
            one.mesh.send("node-2", [Forward(1, [b"x" * 100_000])])
            one.mesh.flush()
        assert one.losses == 1
        assert any("too slow" in f.get("problem", "") for event, f in reports if event == "consensus.disconnected")


@pytest.mark.parametrize(
    "bytes_sent",
    [b"GET / HTTP/1.1\r\n\r\n", pickle.dumps({"type": "append_entries"}), b"\0" * 4096, b""],
    ids=["http", "pickle", "zeros", "silence"],
)
def test_garbage_before_tls_is_refused(authority: Any, three_members: dict[str, str], bytes_sent: bytes) -> None:
    one, reports = start(three_members, "node-1", authority.node("node-1"))
    with closing(one), socket.create_connection(address(three_members, "node-1")) as stranger:
        stranger.sendall(bytes_sent)
        run([one], lambda: refusals(reports))
        assert not one.messages


def test_a_certificate_of_another_authority_is_refused(
    authority: Any, other_authority: Any, three_members: dict[str, str]
) -> None:
    one, reports = start(three_members, "node-1", authority.node("node-1"))
    stranger = start(three_members, "node-2", other_authority.node("node-2"))[0]
    with closing(one, stranger):
        run([one, stranger], lambda: refusals(reports))
        assert not one.up
        assert not stranger.up


@pytest.mark.parametrize(
    ("names", "greeting"),
    [
        (["spiffe://qkms.dev/node/node-3"], Hello("dev", "node-2", "node-1")),
        (["spiffe://qkms.dev/node/node-2"], Hello("dev", "node-2", "node-3")),
        (["spiffe://qkms.dev/node/node-2"], Hello("other", "node-2", "node-1")),
        (["spiffe://qkms.dev/node/node-9"], Hello("dev", "node-9", "node-1")),
        (["spiffe://qkms.dev/node/node-1"], Hello("dev", "node-1", "node-1")),
        (["spiffe://qkms.dev/service/node-2"], Hello("dev", "node-2", "node-1")),
        (["spiffe://qkms.dev/node/node-2", "spiffe://qkms.dev/node/node-3"], Hello("dev", "node-2", "node-1")),
        ([], Hello("dev", "node-2", "node-1")),
    ],
    ids=[
        "claims-another",
        "meant-another",
        "other-cluster",
        "no-member",
        "itself",
        "service",
        "two-names",
        "none",
    ],
)
def test_a_peer_with_a_mismatched_identity_is_refused(
    authority: Any, three_members: dict[str, str], names: list[str], greeting: Hello
) -> None:
    one, reports = start(three_members, "node-1", authority.node("node-1"))
    tls = authority.issue("someone", names)
    with closing(one), dial(three_members, "node-1", tls) as stranger:
        handshake(one, stranger)
        send(stranger, frame(greeting) + frame(Probe(99, 1)))
        run([one], lambda: refusals(reports))
        assert not one.messages


@pytest.mark.parametrize(
    "after_greeting",
    [
        pickle.dumps({"type": "append_entries"}),
        (2**31).to_bytes(4, "big") + b"\x01",
        b"\0\0\0\x02\x09\xc0",
        frame(Hello("dev", "node-2", "node-1")),
        b"\0\0\0\x04\x01\x91\xcc\xff",
    ],
    ids=["pickle", "huge", "version", "hello-again", "unknown-message"],
)
def test_a_member_that_sends_invalid_frames_is_disconnected(
    authority: Any, three_members: dict[str, str], after_greeting: bytes
) -> None:
    one, _ = start(three_members, "node-1", authority.node("node-1"))
    with closing(one), dial(three_members, "node-1", authority.node("node-2")) as bad:
        handshake(one, bad)
        send(bad, frame(Hello("dev", "node-2", "node-1")) + after_greeting)
        run([one], lambda: closed(bad))
        assert not one.messages
        assert not one.up


def test_the_member_reached_must_be_the_one_dialed(authority: Any, three_members: dict[str, str]) -> None:
    crossed = {**three_members, "node-2": three_members["node-3"]}
    one, _ = start(crossed, "node-1", authority.node("node-1"))
    three = start(three_members, "node-3", authority.node("node-3"))[0]
    with closing(one, three):
        run([one, three], lambda: "node-3" in one.up)
        assert "node-2" not in one.up


@pytest.mark.parametrize("host", ["no-such-host.invalid", "node-3..invalid"])
def test_an_unresolvable_name_does_no_harm(authority: Any, three_members: dict[str, str], host: str) -> None:
    members = {**three_members, "node-3": f"{host}:9"}
    one, reports = start(members, "node-1", authority.node("node-1"))
    two = start(three_members, "node-2", authority.node("node-2"))[0]
    with closing(one, two):
        run([one, two], lambda: "node-2" in one.up)
        run([one, two], lambda: any(e == "consensus.dial_failed" and f["peer"] == "node-3" for e, f in reports))


@pytest.mark.parametrize(
    ("listen", "failed"), [("127.0.0.1", ["[::1]"]), ("[::1]", []), ("127.0.0.2", ["[::1]", "127.0.0.1"])]
)
def test_every_address_of_a_name_is_dialed(authority, three_members, monkeypatch, listen, failed):
    look_up = socket.getaddrinfo
    hosts = {"several": ["::1", "127.0.0.1", "127.0.0.2"]}
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda n, *a, **k: [x for one in hosts.get(n, [n]) for x in look_up(one, *a, **k)]
    )
    ports = {node: three_members[node].rpartition(":")[2] for node in ("node-1", "node-2")}
    named = {node: f"several:{port}" for node, port in ports.items()}
    one, reports = start(named, "node-1", authority.node("node-1"))
    two = start({**named, "node-2": f"{listen}:{ports['node-2']}"}, "node-2", authority.node("node-2"))[0]
    with closing(one, two):
        run([one, two], lambda: one.up and two.up)
    dials = [fields for event, fields in reports if event == "consensus.dial_failed"]
    assert [fields["address"] for fields in dials] == [f"{host}:{ports['node-2']}" for host in failed]
    assert all("Connection refused" in fields["problem"] for fields in dials)


@pytest.mark.parametrize("cached", [["127.0.0.2"], []])
def test_a_member_is_dialed_at_its_origin_while_its_name_is_stale(authority, three_members, monkeypatch, cached):
    look_up = socket.getaddrinfo

    def resolve(name, *arguments, **options):
        if name == "moved" and not cached:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return look_up(cached[0] if name == "moved" else name, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    named = {**three_members, "node-2": f"moved:{three_members['node-2'].rpartition(':')[2]}"}
    one = start(named, "node-1", authority.node("node-1"))[0]
    two = start(three_members, "node-2", authority.node("node-2"))[0]
    with closing(one, two):
        run([one, two], lambda: one.up and two.up)


@pytest.mark.parametrize("delay_s", [0.0, 0.2])
def test_wake_ends_the_current_or_the_next_wait(delay_s: float) -> None:
    sockets = Sockets(Recorder.__new__(Recorder), 1, 1, 1.0)  # nothing connects
    for _ in range(2):
        waker = threading.Timer(delay_s, sockets.wake)
        waker.start()
        if not delay_s:
            waker.join()
        begun = time.monotonic()
        sockets.poll(patient(20))
        waker.join()
        assert time.monotonic() - begun < patient(10)
    sockets.close()


def test_another_trust_domain_is_refused() -> None:
    with pytest.raises(PeerRefused, match=r"not spiffe://qkms\.dev/node/"):
        node_id(["spiffe://qkms.dev.evil/node/node-1"], "qkms.dev")


def address(members: dict[str, str], node: str) -> tuple[str, int]:
    host, port = members[node].rsplit(":", 1)
    return host, int(port)


def refusals(reports: Reports) -> Reports:
    return [(event, fields) for event, fields in reports if event == "consensus.stranger_refused"]


@contextmanager
def dial(members: dict[str, str], node: str, tls: Tls) -> Iterator[ssl.SSLSocket]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cafile=str(tls.ca))
    context.load_cert_chain(str(tls.certificate), str(tls.private_key))
    sock = socket.create_connection(address(members, node))
    sock.setblocking(False)
    with context.wrap_socket(sock, do_handshake_on_connect=False) as wrapped:
        yield wrapped


def handshake(node: Recorder, stranger: ssl.SSLSocket) -> None:
    def done() -> bool:
        try:
            stranger.do_handshake()
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            return False
        return True

    run([node], done)


def send(stranger: ssl.SSLSocket, data: bytes) -> None:
    assert stranger.send(data) == len(data)


def closed(stranger: ssl.SSLSocket) -> bool:
    try:
        while stranger.recv(4096):
            continue
    except ssl.SSLWantReadError, BlockingIOError:
        return False
    except OSError:
        return True
    return True


def test_a_configured_dial_address_overrides_the_members_own(
    authority: Any, three_members: dict[str, str]
) -> None:
    """The address known to the cluster is not reachable from here."""
    dial = {"node-2": three_members["node-2"]}
    mesh = Mesh("node-1", "dev", authority.node("node-1"), TIMING, Limits(), lambda *_, **__: None, dial)
    mesh.admit({**three_members, "node-2": "127.0.0.1:1"})
    mesh.bind(three_members["node-1"])
    one = Recorder(mesh)
    two = start(three_members, "node-2", authority.node("node-2"))[0]
    with closing(one, two):
        run([one, two], lambda: one.up == {"node-2"})


def test_removing_a_ca_ends_the_routes_that_depend_on_it(authority, three_members, tmp_path):
    other = type(authority)(tmp_path, "other")
    both = tmp_path / "both.pem"
    own = tmp_path / "own.pem"
    for path in (both, own):
        path.write_bytes(authority.ca.read_bytes() + other.ca.read_bytes())
    one, reports = start(three_members, "node-1", replace(authority.node("node-1"), ca=own))
    two, _ = start(three_members, "node-2", replace(other.node("node-2"), ca=both))
    three, _ = start(three_members, "node-3", replace(authority.node("node-3"), ca=both))
    with closing(one, two, three):
        run([one, two, three], lambda: one.up == {"node-2", "node-3"})
        assert one.mesh.groups == {"node-2": "X25519MLKEM768", "node-3": "X25519MLKEM768"}
        reports.clear()
        own.write_bytes(authority.ca.read_bytes())
        run([one, two, three], lambda: any(event == "consensus.handshake_failed" for event, _ in reports))
        lost = [fields for event, fields in reports if event == "consensus.disconnected"]
        assert lost == [{"peer": "node-2", "problem": "the CA file no longer trusts the peer's certificate"}]
        assert "certificate verify failed: self-signed" in dict(reports)["consensus.handshake_failed"]["problem"]
        assert list(one.mesh.groups) == ["node-3"]


def test_require_hybrid_refuses_a_classical_member(authority, three_members, monkeypatch):
    strict, reports = start(three_members, "node-1", replace(authority.node("node-1"), require_hybrid=True))
    lenient, _ = start(three_members, "node-2", authority.node("node-2"))
    monkeypatch.setattr("qkms.tls._GROUPS", "X25519")
    classical, _ = start(three_members, "node-3", authority.node("node-3"))
    with closing(strict, lenient, classical):
        run([strict, lenient, classical], lambda: len(lenient.up) == 2 and strict.up and refusals(reports))
        assert lenient.mesh.groups == {"node-1": "X25519MLKEM768", "node-3": "x25519"}
        assert strict.up == {"node-2"}


def test_failed_connections_are_logged_up_to_a_limit():
    reports = []
    limit = ReportLimit(lambda event, **fields: reports.append((event, fields)))
    for _ in range(LINES + 7):
        limit.report("refused", 1.0)
    limit.report("other", 2.0)
    limit.report("refused", 1.0 + WINDOW_S)
    assert reports == [("refused", {})] * LINES + [("other", {}), ("refused", {"suppressed": 7})]


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_claim_is_heard_only_from_an_unrevoked_member_that_was_dialed(authority, three_members, is_revoked):
    tls = replace(authority.node("node-1"), explain_refusal=lambda *_: "was revoked" * is_revoked)
    old, reports = start(three_members, "node-1", tls)
    survivor, _ = start(three_members, "node-2", authority.node("node-2"))
    survivor.mesh.admit({})
    survivor.claim = old.claim = Claim(7, 1, False, "node-2")
    with closing(old, survivor):
        reason = "was revoked" if is_revoked else "history 7 has begun"
        run([old, survivor], lambda: any(reason in fields.get("problem", "") for _, fields in reports))
        assert (old.heard[:1], survivor.heard) == ([] if is_revoked else [("node-2", survivor.claim)], [])
        assert not old.up


def test_silent_connections_make_room_for_a_member(authority, three_members):
    one, reports = start(three_members, "node-1", authority.node("node-1"))
    two, _ = start(three_members, "node-2", authority.node("node-2"))
    with closing(one, two), ExitStack() as silent:
        for _ in range(40):
            silent.enter_context(socket.create_connection(address(three_members, "node-1")))
        run([one, two], lambda: one.up and two.up)
    assert "too many unidentified connections" in str(reports)
