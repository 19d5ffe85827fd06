"""QKD keys for the traffic between members: agreement, reuse, replacement and requirement, over real TLS."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus_rigs.keyed_meshes import ENCRYPTION, MeshPair, deliver
from qkms.tls import Session
from qkms_node.consensus.model.messages import Forward, Hello, KeyOffer, KeyResponse, Message, Probe
from qkms_node.consensus.model.settings import Limits, LinkEncryption
from qkms_node.consensus.net.encrypted_frames import FrameDecryptor, FrameEncryptor
from qkms_node.consensus.net.frames import ENCRYPTED, FrameReader, FrameRejected, frame, framed
from qkms_node.keys.hierarchy.node_link import LinkCipher
from qkms_node.keys.secret import QkdSecret


@pytest.fixture
def world(authority: Any, three_members: dict[str, str]) -> Iterator[MeshPair]:
    made = MeshPair(authority, three_members)
    yield made
    for node in made.nodes.values():
        node.mesh.close()


def test_each_direction_gets_its_own_key(world: MeshPair) -> None:
    one, two = world.start("node-1"), world.start("node-2")
    world.run(world.up)
    deliver(world, "node-1", "node-2", 1)
    world.run(world.encrypted)
    deliver(world, "node-1", "node-2", 2)
    deliver(world, "node-2", "node-1", 3)
    assert sorted(world.quantum.drawn) == ["node-1>node-2", "node-2>node-1"]
    assert not world.quantum.stored, "both keys were collected"
    assert [len(node.reported("consensus.link_sealed")) for node in (one, two)] == [1, 1]


def test_a_reconnection_reuses_keys_and_a_restart_replaces_lost_ones(world: MeshPair) -> None:
    world.start("node-1")
    world.start("node-2")
    world.run(world.encrypted)
    # Drops the route, as in a partition, without removing the members.
    for node, peer in (("node-1", "node-2"), ("node-2", "node-1")):
        mesh = world.nodes[node].mesh
        mesh._take_down(peer, mesh._routes[peer], "the test cuts it")
    world.run(world.encrypted)
    deliver(world, "node-1", "node-2", 1)
    assert len(world.quantum.drawn) == 2, "the same keys, with fresh nonces"
    world.start("node-2")
    world.run(world.encrypted)
    deliver(world, "node-1", "node-2", 2)
    deliver(world, "node-2", "node-1", 3)
    assert sorted(world.quantum.drawn) == ["node-1>node-2"] * 2 + ["node-2>node-1"] * 2


@pytest.mark.parametrize(("late_s", "draws"), [(3600, 2), (0, 6)])
def test_a_key_that_arrives_late_is_offered_again(world: MeshPair, late_s: float, draws: int) -> None:
    world.quantum.late = 4
    for node in world.members:
        world.start(node, encryption=LinkEncryption(retry_min_s=0.05, retry_max_s=0.1, late_s=late_s))
    world.run(world.encrypted)
    assert len(world.quantum.drawn) == draws


@pytest.mark.parametrize("required", [False, True])
def test_only_a_required_first_key_cannot_wait(world: MeshPair, required: bool) -> None:
    world.start("node-1", encryption=LinkEncryption(required=required, rekey_s=0.1))
    world.start("node-2", encryption=LinkEncryption(required=required))
    world.run(lambda: world.encrypted() and len(world.quantum.can_wait) > 3)
    assert world.quantum.can_wait.count(False) == 2 * required


def test_a_readmitted_member_gets_a_new_key(world: MeshPair) -> None:
    world.start("node-1")
    world.start("node-2")
    world.run(world.encrypted)
    world.cut()
    world.run(world.encrypted)
    assert world.quantum.drawn.count("node-1>node-2") == 2


@pytest.mark.parametrize("bound", [{"rekey_bytes": 5_000}, {"rekey_s": 0.2}], ids=str)
def test_a_key_is_replaced_in_use(world: MeshPair, bound: dict[str, Any]) -> None:
    encryption = LinkEncryption(retry_min_s=0.05, retry_max_s=0.1, **bound)
    one = world.start("node-1", encryption=encryption)
    world.start("node-2")
    world.run(world.encrypted)
    for number in range(20):
        deliver(world, "node-1", "node-2", number)
    world.run(lambda: len(one.reported("consensus.link_sealed")) >= 3)
    deliver(world, "node-1", "node-2", 21)
    assert one.losses == 0


def test_the_old_key_stays_in_use_while_no_new_one_is_available(world: MeshPair) -> None:
    one = world.start("node-1", encryption=LinkEncryption(rekey_s=0.1, retry_min_s=0.05, retry_max_s=0.1))
    world.start("node-2")
    world.run(world.encrypted)
    world.quantum.problem = "the fibre is cut"
    world.run(lambda: one.reported("consensus.link_key_missing"))
    deliver(world, "node-1", "node-2", 1)
    assert one.mesh.encrypted_peers == {"node-2"}
    assert one.losses == 0


def test_prefer_qkd_uses_tls_alone_until_keys_are_available(world: MeshPair) -> None:
    world.quantum.problem = "the fibre is cut"
    one = world.start("node-1")
    world.start("node-2")
    world.run(world.up)
    deliver(world, "node-1", "node-2", 1)
    world.run(lambda: one.reported("consensus.link_key_missing"))
    assert not one.mesh.encrypted_peers
    world.quantum.problem = ""
    world.run(world.encrypted)
    assert len(one.reported("consensus.link_key_missing")) == 1, "reported once, not with each attempt"


def test_a_key_that_differs_between_the_ends_is_not_used(world: MeshPair) -> None:
    world.quantum.lies = True
    one = world.start("node-1")
    two = world.start("node-2")
    world.run(world.up)
    world.run(lambda: one.reported("consensus.link_key_missing") and two.reported("consensus.link_key_missing"))
    deliver(world, "node-1", "node-2", 1)
    deliver(world, "node-2", "node-1", 2)
    assert not one.mesh.encrypted_peers
    assert not two.mesh.encrypted_peers
    assert "node-2 holds a different key" in one.reported("consensus.link_key_missing")[0]["problem"]
    world.quantum.lies = False
    world.run(world.encrypted)
    deliver(world, "node-1", "node-2", 3)
    assert one.losses == two.losses == 0


def test_a_replacement_that_differs_leaves_the_key_in_use(world: MeshPair) -> None:
    one = world.start("node-1", encryption=LinkEncryption(rekey_s=0.1, retry_min_s=0.05, retry_max_s=0.1))
    world.start("node-2")
    world.run(world.encrypted)
    world.quantum.lies = True
    world.run(lambda: one.reported("consensus.link_key_missing"))
    deliver(world, "node-1", "node-2", 1)
    assert one.mesh.encrypted_peers == {"node-2"}
    assert one.losses == 0


def test_require_qkd_allows_no_traffic_without_keys(world: MeshPair) -> None:
    world.quantum.problem = "the fibre is cut"
    one = world.start("node-1", encryption=LinkEncryption(required=True, retry_min_s=0.05, retry_max_s=0.1))
    two = world.start("node-2")
    world.run(lambda: one.reported("consensus.link_key_missing") and two.reported("consensus.link_key_missing"))
    assert not one.up
    assert not two.up, "it waits because the other end requires a key"
    assert not one.losses
    world.quantum.problem = ""
    world.run(world.encrypted)
    deliver(world, "node-1", "node-2", 1)
    deliver(world, "node-2", "node-1", 2)


def test_a_member_without_qkd_is_told_what_to_change(world: MeshPair) -> None:
    world.start("node-1", encryption=LinkEncryption(required=True, retry_min_s=0.05, retry_max_s=0.1))
    two = world.start("node-2", keys=False)
    world.run(lambda: any("prefer_qkd" in f["problem"] for f in two.reported("consensus.stranger_refused")))
    assert not two.up


def test_prefer_qkd_works_with_a_peer_without_qkd(world: MeshPair) -> None:
    one = world.start("node-1")
    world.start("node-2", keys=False)
    world.run(lambda: world.up() and one.reported("consensus.link_key_missing"))
    assert "it has no QKD link" in one.reported("consensus.link_key_missing")[0]["problem"]
    deliver(world, "node-1", "node-2", 1)
    deliver(world, "node-2", "node-1", 2)


def test_frames_of_the_maximum_size_can_be_encrypted(world: MeshPair) -> None:
    limits = Limits(frame_bytes=300_000)
    world.start("node-1", limits=limits)
    two = world.start("node-2", limits=limits)
    world.run(world.encrypted)
    sent: list[Message] = [Forward(seq, [b"x" * 299_000]) for seq in range(8)]
    world.nodes["node-1"].mesh.send("node-2", sent)
    world.run(lambda: len(two.messages) == 8)
    assert [m for _, m in two.messages] == sent


# The frame reader.


def ends() -> tuple[FrameEncryptor, FrameDecryptor]:
    def cipher() -> LinkCipher:
        return LinkCipher(
            QkdSecret(bytes(32)),
            cluster_id="dev",
            sender="node-1",
            receiver="node-2",
            key_id="k",
            sender_nonce=bytes(32),
            receiver_nonce=bytes(32),
        )

    encryptor = FrameEncryptor()
    decryptor = FrameDecryptor()
    encryptor.change(cipher())
    decryptor.expect(cipher())
    return encryptor, decryptor


@contextmanager
def reading(*, encrypted_only: bool = False) -> Iterator[tuple[FrameReader, FrameEncryptor]]:
    encryptor, decryptor = ends()
    reader = FrameReader(4096, decryptor.decrypt, encrypted_only=encrypted_only)
    reader.feed(frame(Hello("dev", "node-1", "node-2")))
    yield reader, encryptor


PROBE = frame(Probe(1, 1))


def test_a_plain_frame_after_an_encrypted_one_is_refused() -> None:
    with reading() as (reader, encryptor):
        assert reader.feed(PROBE) == [Probe(1, 1)]
        assert reader.feed(encryptor.encrypt(PROBE * 2)) == [Probe(1, 1)] * 2
        with pytest.raises(FrameRejected, match="plain frame"):
            reader.feed(PROBE)


def test_with_encrypted_only_only_the_key_agreement_is_accepted_in_plain() -> None:
    with reading(encrypted_only=True) as (reader, _):
        offer = KeyOffer("k", bytes(32), bytes(32))
        answer = KeyResponse("k", bytes(32), "")
        assert reader.feed(frame(offer) + frame(answer)) == [offer, answer]
        with pytest.raises(FrameRejected, match="plain frame"):
            reader.feed(PROBE)


@pytest.mark.parametrize(
    "content", [PROBE[:-1], PROBE + b"\0", framed(ENCRYPTED, b"x" * 40), b"\0" * 5, b"garbage!"]
)
def test_an_encrypted_frame_must_contain_complete_plain_frames(content: bytes) -> None:
    with reading() as (reader, encryptor), pytest.raises(FrameRejected):
        reader.feed(encryptor.encrypt(content))


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_not_accepted_as_an_encrypted_record(body: bytes) -> None:
    with reading() as (reader, _), pytest.raises(FrameRejected):
        reader.feed(framed(ENCRYPTED, body))


def test_an_encrypted_frame_needs_a_hello_and_an_agreed_key() -> None:
    encryptor, decryptor = ends()
    with pytest.raises(FrameRejected, match="before the Hello"):
        FrameReader(4096, decryptor.decrypt).feed(encryptor.encrypt(PROBE))
    reader = FrameReader(4096)
    reader.feed(frame(Hello("dev", "node-1", "node-2")))
    with pytest.raises(FrameRejected, match="no key was agreed on"):
        reader.feed(encryptor.encrypt(PROBE))


@pytest.mark.parametrize("required", [False, True])
def test_tls_carries_plain_messages_only_until_there_is_a_key(world, monkeypatch, required):
    inside_tls = bytearray()
    send = Session.send
    message = Probe(0x0123456789, 0x9876543210)
    monkeypatch.setattr(Session, "send", lambda self, data: inside_tls.extend(data) or send(self, data))
    world.quantum.problem = "the fibre is cut"
    one = world.start("node-1", encryption=replace(ENCRYPTION, required=required))
    two = world.start("node-2")
    world.run(lambda: one.reported("consensus.link_key_missing") and (required or world.up()))
    one.mesh.send("node-2", [message])
    world.run(lambda: required or two.messages)

    world.quantum.problem = ""
    world.run(world.encrypted)
    two.messages.clear()
    one.mesh.send("node-2", [message])
    world.run(lambda: two.messages)
    assert inside_tls.count(frame(message)) == (0 if required else 1)
