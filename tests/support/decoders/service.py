"""Rows for the data that a node gets from callers, peers and the cluster's own stores."""

import os
from functools import partial

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import DecodeError
from google.protobuf.timestamp_pb2 import Timestamp

from decoders.proto import KEY, MLKEM, PRIVATE, RSA_KEY
from decoders.table import Decoder, text
from qkms import audit
from qkms.crypto import passphrase
from qkms.crypto.ciphertext import Cipher
from qkms.crypto.kem import HybridCiphertext
from qkms.crypto.wrapping import Method
from qkms.errors import BackupRejected, CiphertextMalformed, CiphertextRejected, InvalidInput, KemRejected
from qkms.fs.passphrases import (
    list_unseal_attempts,
)
from qkms.pki.authority import Subject
from qkms.pki.signing_requests import CsrRefused, read_request
from qkms.v1 import audit_pb2, cluster_pb2, common_pb2, key_pb2
from qkms_client.errors import PrivateKeyInvalid
from qkms_client.formats.key_material import Format, decode_material
from qkms_node.access import identity
from qkms_node.api.convert import fields, key_fields, paging
from qkms_node.api.handlers import audit as audit_servicer
from qkms_node.consensus.net import identity as member_identity
from qkms_node.errors import QkmsError
from qkms_node.keys import errors, secret
from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.keys.hierarchy import importing, local, root_envelope, ticket
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import describe_state
from qkms_node.pki import csr
from qkms_node.service.keys import watch as watching
from qkms_node.service.qkd.monitoring import history_file
from qkms_node.service.restore import upload as restoring
from qkms_node.service.restore.replay.records import Tail
from qkms_node.service.restore.replay.run import is_relevant, replay
from qkms_node.service.restore.upload import read_snapshot_header
from qkms_node.service.root_store.seals import passphrase as passphrase_seal
from qkms_node.service.root_store.seals.seal import SealError, SealRejected
from qkms_node.telemetry import traces

PKCS8 = ("qkms_node.keys.encodings.pkcs8",)
LISTING = key_pb2.ListKeysRequest(page_size=2)
ID = "0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b11"
BOUND = root_envelope.Binding("c", 1, "node-1", "node-2", "")
SHARE = root_envelope.wrap_root(secret.RootSecret(KEY), BOUND, PRIVATE.public, None)
IMPORT = importing.ImportBinding("payments", ID, Method.MLKEM768_AES_KWP, 1)
UNDER_PASSPHRASE = passphrase_seal.PassphraseSeal(
    b"passphrase", None, "c", "n", memory_kib=passphrase.MIN_MEMORY_KIB, passes=1, lanes=1
)


def _material(algorithm: str, raw: bytes) -> object:
    return importing.decode_material(algorithm, raw, os.urandom)


def _share(raw: bytes) -> object:
    sealed = root_envelope.RootEnvelope(HybridCiphertext(raw[:1088], raw[1088:1120]), raw[1120:])
    return root_envelope.unwrap_root(sealed, BOUND, PRIVATE, None)


def _replay(fields: bytes) -> object:
    start = audit.Head(0, audit.MUTATIONS_GENESIS)
    tail = Tail(start, is_relevant)
    tail.extend([audit.append(start, fields)[0]])
    return replay(State(), tail.kept, 0)


DECODERS = (
    Decoder(
        "history of links",
        ("qkms_node.service.qkd.monitoring.history_file",),
        history_file.decode_history,
        msgspec.msgpack.encode(history_file.History()),
        (history_file.HistoryUnreadable,),
    ),
    Decoder(
        "ciphertext",
        ("qkms.crypto.ciphertext",),
        lambda raw: Cipher(KEY).decrypt(raw, b"aad"),
        Cipher(KEY).encrypt(1, b"plaintext", b"aad", bytes(24)),
        (CiphertextMalformed, CiphertextRejected),
    ),
    Decoder(
        "sealed store",
        ("qkms_node.keys.hierarchy.local",),
        lambda raw: local.unseal_local(secret.LocalSealKey(KEY), raw, cluster_id="c", node_id="n"),
        local.seal_local(secret.LocalSealKey(KEY), b"payload", cluster_id="c", node_id="n", nonce=bytes(24)),
        (errors.LocalSealRejected,),
    ),
    Decoder(
        "store sealed under a passphrase",
        ("qkms_node.service.root_store.seals.passphrase",),
        UNDER_PASSPHRASE.open,
        UNDER_PASSPHRASE.seal(b"payload"),
        (SealRejected,),
    ),
    Decoder(
        "header of a store sealed under a passphrase",
        ("qkms_node.service.root_store.seals.passphrase",),
        passphrase_seal.read_header,
        UNDER_PASSPHRASE.seal(b"payload"),
        (SealError, InvalidInput),
    ),
    Decoder(
        "secret of a seal",
        ("qkms.fs.passphrases",),
        lambda raw: [list_unseal_attempts(raw, stored_passphrase=stored) for stored in (True, False)],
        b"secret\n",
        (InvalidInput,),
        regressions=(b"", b"\n", bytes(5_000)),
    ),
    *(
        Decoder(
            f"key file to import, {format}",
            (f"qkms_client.formats.{module}",),
            lambda raw, format=format: decode_material(raw, format, bytes),
            sample,
            (InvalidInput, PrivateKeyInvalid),
        )
        for format, module, sample in (
            (None, "private_jwk", b'{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}'),
            (Format.HEX, "key_material", b"0x00:ff\n"),
            (Format.BASE64, "key_material", b"c2VjcmV0\n"),
        )
    ),
    Decoder(
        "share of a root",
        ("qkms_node.keys.hierarchy.root_envelope",),
        _share,
        SHARE.ciphertext.mlkem + SHARE.ciphertext.x25519 + SHARE.sealed,
        (errors.EnvelopeRejected, KemRejected),
    ),
    Decoder(
        "sealed import key",
        ("qkms_node.keys.hierarchy.importing",),
        lambda raw: importing.unwrap_import_key(secret.KeyEncryptionKey(KEY), raw, IMPORT),
        importing.wrap_import_key(secret.KeyEncryptionKey(KEY), MLKEM, IMPORT),
        (errors.WrapRejected,),
    ),
    *(
        Decoder(
            f"imported material of {algorithm}",
            ("qkms_node.keys.hierarchy.importing", "qkms_node.keys.encodings.forms", *more),
            partial(_material, algorithm),
            importing.encode_material(algorithm, ALGORITHMS[algorithm].draw(os.urandom)),
            (errors.MaterialRejected,),
        )
        for algorithm, more in {
            "AES_256_GCM": (),
            "ED25519": PKCS8,
            "ECDSA_P384_SHA384": (
                *PKCS8,
                "qkms_node.keys.encodings.library_forms",
                "qkms_node.keys.encodings.spellings",
            ),
            "ML_DSA_65": PKCS8,
            "ML_KEM_768": PKCS8,
        }.items()
    ),
    Decoder(
        "imported material of RSA, of another size",
        ("qkms_node.keys.encodings.library_forms", "qkms_node.keys.encodings.spellings", *PKCS8),
        # Material that passes the size check is covered by test_encoding.
        partial(_material, "RSA_3072_PSS_SHA256"),
        RSA_KEY.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()),
        (errors.MaterialRejected,),
        refused=True,
    ),
    Decoder(
        "certificate request",
        ("qkms_node.pki.csr",),
        lambda raw: csr.check_csr(raw, "t", "n", ()),
        csr.make_csr("t", "n")[1],
        (csr.CsrRefused,),
    ),
    Decoder(
        "certificate request of another tool",
        ("qkms.pki.signing_requests",),
        lambda raw: read_request(raw, Subject("spiffe://t/service/s", "s")),
        csr.make_csr("t", "n")[1],
        (CsrRefused,),
    ),
    Decoder(
        "SPIFFE name of a caller",
        ("qkms_node.access.identity",),
        lambda raw: identity.principal({"peer_uri": [raw]}),
        b"spiffe://qkms.dev/service/a",
        (QkmsError,),
    ),
    Decoder(
        "common name of a caller",
        ("qkms_node.access.identity",),
        lambda raw: identity.principal({"x509_common_name": [raw]}),
        b"a",
        (QkmsError,),
    ),
    Decoder(
        "resume token",
        ("qkms_node.service.keys.watch",),
        text(watching.revision_of),
        watching.token(7).encode(),
        (QkmsError,),
    ),
    Decoder(
        "page token",
        ("qkms_node.api.convert.paging",),
        text(lambda token: paging.after(LISTING, token)),
        paging.token(LISTING, "app.1").encode(),
        (QkmsError,),
    ),
    Decoder(
        "page token of the audit",
        ("qkms_node.api.convert.paging",),
        text(paging.number),
        b"1000",
        (QkmsError,),
        regressions=(b"9" * 5_000, "²".encode("latin-1"), b"-1"),
    ),
    Decoder(
        "page token of anchors",
        ("qkms_node.api.handlers.audit",),
        text(audit_servicer.parse_anchor_token),
        b"ab/1000",
        (QkmsError,),
        regressions=(b"ab/" + b"9" * 5_000, b"ab/-1"),
    ),
    Decoder(
        "filter of the audit",
        ("qkms_node.api.handlers.audit",),
        lambda raw: audit_servicer.parse_filter(audit_pb2.AuditFilter.FromString(raw)),
        audit_pb2.AuditFilter(principal="*", start_time=Timestamp(seconds=1)).SerializeToString(),
        # gRPC raises DecodeError before the servicer runs.
        (QkmsError, DecodeError),
    ),
    Decoder(
        "consistency that a call asks for",
        ("qkms_node.api.convert.fields",),
        lambda raw: fields.parse_consistency(common_pb2.Consistency.FromString(raw), True),
        common_pb2.Consistency(level=common_pb2.BOUNDED, max_staleness=Duration(seconds=1)).SerializeToString(),
        (QkmsError, DecodeError),
    ),
    Decoder(
        "SPIFFE name of another member",
        ("qkms_node.consensus.net.identity",),
        text(lambda uri: member_identity.node_id([uri], "qkms.dev")),
        b"spiffe://qkms.dev/node/node-1",
        (member_identity.PeerRefused,),
    ),
    Decoder(
        "length of time",
        ("qkms_node.api.convert.fields",),
        lambda raw: fields.milliseconds("ttl", Duration.FromString(raw), 1, 10_000),
        Duration(seconds=1).SerializeToString(),
        (QkmsError, DecodeError),
        regressions=(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\x7f", b"\x10\xff\xff\xff\xff\x07"),
    ),
    Decoder(
        "trace of a caller",
        ("qkms_node.telemetry.traces",),
        text(traces.read_trace_id),
        b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    ),
    Decoder(
        "request id",
        ("qkms_node.api.convert.fields",),
        text(fields.request_id),
        ID.encode(),
        (QkmsError,),
    ),
    Decoder(
        "name of a version",
        ("qkms_node.api.convert.fields",),
        text(lambda name: fields.version_name("name", name)),
        b"keys/a/versions/1",
        (QkmsError,),
        regressions=(b"keys/a/versions/" + b"9" * 5_000,),
    ),
    Decoder(
        "address of a member",
        ("qkms_node.api.convert.fields",),
        text(lambda address: fields.address("address", address)),
        b"[::1]:9",
        (QkmsError,),
        regressions=(b"a:" + b"9" * 5_000, b"a:\xb2"),
    ),
    Decoder(
        "etag",
        ("qkms_node.api.convert.key_fields",),
        text(lambda etag: key_fields.revision_of("etag", etag)),
        b'"12"',
        (QkmsError,),
        regressions=(b'"' + b"9" * 5_000 + b'"', b'"\xb2"'),
    ),
    Decoder(
        "header of a backup at a node",
        ("qkms_node.service.restore.upload",),
        restoring.read_header,
        cluster_pb2.BackupHeader(cluster_id="c").SerializeToString(),
        (BackupRejected,),
    ),
    Decoder(
        "audit record to replay",
        ("qkms_node.service.restore.replay.records",),
        _replay,
        b'"time_ms":1,"principal":"a","method":"create_policy","resource":"policies/p",'
        b'"detail":{"description":"","rules":[{"actions":["*"],"effect":"deny"}]}}',
        (audit.AuditBroken,),
    ),
    Decoder(
        "ticket of a partner",
        ("qkms_node.keys.hierarchy.ticket",),
        text(lambda given: ticket.read_ticket(given, "shared", "AES_256_GCM")),
        ticket.write_ticket(secret.VersionSecret(KEY), "shared", "AES_256_GCM", 1, ID).encode(),
        (InvalidInput,),
    ),
    Decoder(
        "scalars of a backup",
        ("qkms_node.service.restore.upload",),
        lambda raw: read_snapshot_header([raw]),
        msgspec.msgpack.encode(describe_state(State())),
        (QkmsError,),
    ),
    Decoder(
        "roots of a backup",
        ("qkms_node.service.restore.upload",),
        lambda raw: restoring.read_roots(raw, "c"),
        msgspec.msgpack.encode({1: KEY}),
        (BackupRejected,),
        regressions=(msgspec.msgpack.encode({-1: KEY}), b"\x91" * 100_000),
    ),
)
