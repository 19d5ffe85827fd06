"""Rows for a backup folder: headers and signatures."""

import hashlib
from dataclasses import replace

from cryptography import x509

from decoders.table import Decoder, file, folder
from qkms.backups.segment_files import read_segment, scan_segment
from qkms.backups.signature import Signer, locate_signature
from qkms.crypto import segment
from qkms.crypto.backup import preamble
from qkms.errors import BackupRejected
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import cluster_pb2 as pb
from qkms_client.cli.commands.backups.backup_check import check_file
from qkms_node.config.sections import NodeSection
from qkms_node.ledger.backups import frames
from qkms_node.ledger.state import State
from qkms_node.service.backups.folder import BackupFolder

HOME = folder("backups")
NODE = DevelopmentPki(HOME / "pki").issue(Identity("node", "node-1"))
TRUSTED = x509.load_pem_x509_certificates(NODE.ca.read_bytes())
HEADER = pb.BackupHeader(cluster_id="c", node_id="node-1")
HEADER.create_time.GetCurrentTime()
CONTENT = preamble(HEADER.SerializeToString()) + b"chunks"
SIGNER = Signer(NODE.certificate.read_bytes(), NODE.private_key.read_bytes())
SIGNATURE = SIGNER.sign(hashlib.sha256(CONTENT).digest(), len(CONTENT))
SIGNED = HOME / "signed"
LISTED = HOME / "c-listed.backup"
SIGNED.write_bytes(CONTENT)


def cut_sample():
    state = State()
    frames.begin_frame(state, 10_000)
    state.index = 1
    state.chains["key", 1] = "chain"
    state.schedule(1, "kind", "name")
    return frames.cut_frame(state)


FRAME = cut_sample()
SEGMENT = HOME / "file.segment"
BEFORE = segment.preamble(HEADER.SerializeToString())
ENCRYPTED = segment.FrameCipher(bytes(32), bytes(32), BEFORE).encrypt(b"rows", FRAME.start, FRAME.end, 1, 1, 1)

DECODERS = (
    Decoder(
        "segment with a torn frame",
        ("qkms.crypto.segment", "qkms.backups.segment_files"),
        file(SEGMENT, lambda: (scan_segment(SEGMENT), read_segment(SEGMENT))),
        BEFORE + ENCRYPTED + ENCRYPTED[:-1],
        (BackupRejected,),
    ),
    Decoder(
        "frame of changed rows",
        ("qkms_node.ledger.backups.frames",),
        lambda raw: frames.merge_frame(State(), replace(FRAME, content=raw)),
        FRAME.content,
        (frames.FrameRejected,),
    ),
    Decoder(
        "signature of a backup",
        (
            "qkms.backups.signature",
            "qkms_client.backups.backup_signer",
            "qkms_client.cli.commands.backups.backup_check",
        ),
        file(locate_signature(SIGNED), lambda: check_file(SIGNED, locate_signature(SIGNED), TRUSTED)),
        SIGNATURE,
        regressions=(b"[" * 100_000, SIGNATURE.replace(b'"size": ', b'"size": 1e999, "x": ')),
    ),
    Decoder(
        "header in a backup folder",
        ("qkms_node.service.backups.folder",),
        file(LISTED, BackupFolder(HOME, "c", NodeSection(id="node-1", data_dir=HOME)).list_backups),
        CONTENT,
        regressions=(preamble(pb.BackupHeader(create_time={"seconds": 2**62}).SerializeToString()),),
    ),
)
