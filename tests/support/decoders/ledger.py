"""Rows for messages between nodes, ledger data from peers and backups, and the journal listing."""

import msgspec

from decoders.table import Decoder, file, folder
from ledgers.ledger_world import seeded
from qkms.crypto import backup
from qkms.errors import BackupRejected
from qkms.v1.cluster_pb2 import RestoreReport
from qkms_node.consensus.journal import records as journal_records
from qkms_node.consensus.journal.listing import list_journal
from qkms_node.consensus.model import entries
from qkms_node.consensus.model.configuration import Configuration
from qkms_node.consensus.model.messages import Hello, Probe
from qkms_node.consensus.net.encrypted_frames import FrameDecryptor, FrameEncryptor
from qkms_node.consensus.net.frames import FrameReader, FrameRejected, frame
from qkms_node.keys.hierarchy.node_link import LinkCipher
from qkms_node.keys.secret import QkdSecret
from qkms_node.ledger import commands
from qkms_node.ledger.apply import apply
from qkms_node.ledger.certificates.matching import parse_name
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.members.records import MemberRecord, MemberRole, SettingsRecord
from qkms_node.ledger.sites.records import DeclarationRecord
from qkms_node.ledger.sites.topology import derive_topology
from qkms_node.ledger.state import State
from qkms_node.ledger.store import snapshot
from qkms_node.service.cluster.witness_reports import is_own_report
from qkms_node.service.restore.differences import report_differences
from qkms_node.service.restore.successors import Deployment
from qkms_node.service.sites import notes


def _compare_settings(raw):
    members = {"w": MemberRecord("w", "w:1", "w:2", "w", MemberRole.VOTER)}
    topology = derive_topology(members, DeclarationRecord(witnesses=("w",)), {})
    lost, new = (
        Deployment(members, {"w": SettingsRecord("[seal]\nmode = 'peers'", (), "peers", rest)}, topology)
        for rest in (raw.decode(errors="replace"), "[raft]\nlisten = 'w:1'\n[rpc]\nlisten = 'w:2'")
    )
    report_differences(RestoreReport(), lost, new)


def _apply_report(raw: bytes) -> None:
    """What the leader accepts from a witness must not stop the nodes that apply it."""
    state = State()
    witness = MemberRecord("w", "w:1", "w:2", "w", MemberRole.VOTER)
    for command in (commands.BootstrapMembers((witness,)), commands.RaiseVersion(SUPPORTED)):
        apply(state, command, 1)
    if is_own_report(state, "test", "w", raw):
        apply(state, commands.decode_command(raw), 2)


def _restored(raw: bytes) -> State:
    frames = backup.FrameReader()
    chunks = frames.feed(raw)
    frames.finish()
    return snapshot.restore(chunks)


def _snapshot() -> bytes:
    world = seeded()
    world.create("payments")
    return b"".join(map(backup.frame, snapshot.snapshot(world.state)))


def _deep(depth: int) -> bytes:
    return b"\x91" * depth + b"\x00"


JOURNAL = folder("journal") / "journal"
JOURNAL.mkdir()
SEGMENT = journal_records.encode(1, journal_records.ENTRY, journal_records.PAIR.pack(2, 1) + b"command")


def _cipher() -> LinkCipher:
    return LinkCipher(
        QkdSecret(bytes(32)),
        cluster_id="c",
        sender="n1",
        receiver="n2",
        key_id="k",
        sender_nonce=bytes(32),
        receiver_nonce=bytes(32),
    )


def _frames(raw: bytes) -> object:
    """Reads the frames after the first one of a stream, sealed or not."""
    decryptor = FrameDecryptor()
    decryptor.expect(_cipher())
    reader = FrameReader(200_000, decryptor.decrypt)
    reader.feed(frame(Hello("c", "n1", "n2")))
    return reader.feed(raw)


def _sealed(frames: bytes) -> bytes:
    encryptor = FrameEncryptor()
    encryptor.change(_cipher())
    return encryptor.encrypt(frames)


DECODERS = (
    Decoder(
        "name of a revocation",
        ("qkms_node.ledger.certificates.matching",),
        lambda raw: parse_name(raw.decode("latin-1")),
        b"revocations/principal=spiffe://example/a%3Bb;issued_before_ms=1700000000000",
        (ValueError,),
    ),
    Decoder(
        "ledger command",
        ("qkms_node.ledger.commands",),
        commands.decode_command,
        commands.encode_command(commands.AbortRoot(1, "why")),
        (commands.UnknownCommand,),
        regressions=(_deep(100_000), b"\x81\xa4type" + _deep(100_000)),
    ),
    Decoder(
        "report of a witness",
        ("qkms_node.service.cluster.witness_reports",),
        _apply_report,
        commands.encode_command(
            commands.ReportSettings("w", SettingsRecord("[log]\nlevel = 'info'", (), "peers"))
        ),
    ),
    Decoder(
        "recorded settings of a lost witness",
        ("qkms_node.service.restore.differences", "qkms_node.config.recorded"),
        _compare_settings,
        b"[raft]\nlisten = 'w:1'\n[rpc]\nlisten = 'w:2'\n[metrics]\nlisten = 'w:3'\nclient_ca = 'w.pem'",
    ),
    Decoder(
        "note of a peer",
        ("qkms_node.service.sites.notes",),
        notes.decode_note,
        msgspec.msgpack.encode(notes.Report(epochs=(1,), links={"node-2": notes.LinkCondition(True)})),
        regressions=(b"\x82\xa4type\xa6report\xa1x" + _deep(100_000),),
    ),
    Decoder(
        "ledger outcome",
        ("qkms_node.ledger.commands",),
        commands.decode_outcome,
        commands.encode_outcome(commands.Outcome(7)),
        (commands.UnknownCommand,),
    ),
    Decoder(
        "ledger snapshot",
        ("qkms_node.ledger.store.snapshot", "qkms_node.ledger.store.tables"),
        _restored,
        _snapshot(),
        (snapshot.SnapshotRejected, BackupRejected),
        regressions=(backup.frame(_deep(100_000)), b"", backup.frame(b"\x80")),
    ),
    Decoder(
        "frames between nodes",
        ("qkms_node.consensus.net.frames",),
        _frames,
        frame(Probe(1, 1)) * 2,
        (FrameRejected,),
    ),
    Decoder(
        "frames encrypted under a QKD key",
        ("qkms_node.consensus.net.frames", "qkms_node.consensus.net.encrypted_frames"),
        _frames,
        _sealed(frame(Probe(1, 1)) * 2),
        (FrameRejected,),
        regressions=(_sealed(b""), _sealed(frame(Probe(1, 1))[:-1])),
    ),
    Decoder(
        "commands of an entry of the log",
        ("qkms_node.consensus.model.entries",),
        lambda raw: entries.decode_batch((raw, 2, 1)),
        entries.encode_batch(1, [b"command"]),
        (entries.EntryUnreadable,),
        regressions=(entries.BATCH + _deep(100_000), b""),
    ),
    Decoder(
        "configuration in an entry of the log",
        ("qkms_node.consensus.model.entries",),
        lambda raw: entries.decode_configuration((raw, 2, 1)),
        entries.encode_configuration(Configuration({"n1": "h:1"})),
        (entries.EntryUnreadable,),
        regressions=(
            entries.CONFIGURATION + _deep(100_000),
            entries.CONFIGURATION + b"\x81\xa4novl" + _deep(100_000),
            entries.CONFIGURATION + b"\x92\x81\xa2n\xb1\xa3h:1\x80",
        ),
    ),
    Decoder(
        "journal as listed",
        ("qkms_node.consensus.journal.listing", "qkms_node.consensus.journal.records"),
        file(JOURNAL / f"{1:020d}.journal", lambda: list(list_journal(JOURNAL.parent))),
        SEGMENT,
        regressions=(
            journal_records.encode(1, journal_records.HEAD, b"\x81\xa4novl" + _deep(100_000)),
            journal_records.encode(1, journal_records.VOTE, _deep(100_000)),
        ),
    ),
)
