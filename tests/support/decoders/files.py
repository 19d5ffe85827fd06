"""Rows for the files of a node: audit, certificates and keys, configuration, and the files of a joining node."""

import gzip
import json
import ssl

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from basics.sample_files import NODE_TOML
from decoders.proto import HEAD, LINE, START
from decoders.table import NO_TOML, Decoder, file, folder, text
from qkms import audit
from qkms.crypto.unreadable import UNREADABLE
from qkms.pki import algorithms, authority, chains, development, renewal
from qkms.pki.authority import Authority
from qkms.tls import node_identity, pair_files
from qkms_client.cli.commands.access import cert
from qkms_node.api.handlers.audit import record
from qkms_node.assembly import classical_parts
from qkms_node.audit import archive, chain_files
from qkms_node.audit.summaries import Summaries, Summary
from qkms_node.config import node
from qkms_node.config.fields import ConfigError
from qkms_node.config.sections import CaSection
from qkms_node.consensus.journal.starts import Starts
from qkms_node.pki import csr, expiry, node_ca, tls_files
from qkms_node.service.audit import reader as audit_reading
from qkms_node.service.audit import verifier as audit_verifying
from qkms_node.service.root_store.seals import keyfile
from qkms_node.service.root_store.seals.seal import SealError
from qkms_node.setup import join, join_config, join_input, join_overrides
from qkms_node.setup.join_input import JoinFailed

CALLS = folder("calls")
CALL_FILE = CALLS / "calls-000000000001.jsonl"
SECOND, END = audit.append(
    HEAD, {"time_ms": 1_700_000_000_001, "method": "y", "decisions": [["a", "k", True, "r"]]}
)
ARCHIVED = folder("archived")
MUTATIONS = folder("mutations")
BASE = audit.Head(0, audit.MUTATIONS_GENESIS)
MUTATION, AFTER = audit.append(BASE, {"revision": 1, "time_ms": 1, "principal": "cluster", "method": "create_key"})
WINDOW = audit_reading.Window(AFTER, [], AFTER)
FILTER = audit_reading.Filter(principal="p", start_ms=1)


def _calls() -> None:
    """Query and verify must cope with any content."""
    for wanted in (audit_reading.Filter(), FILTER):
        for found in audit_reading.call_page(CALLS, START, END, 0, wanted, 100).records:
            record(found)
    verdict = audit_verifying.verify_calls(CALLS, "c", START, END, {}, [])
    intact = CALL_FILE.read_bytes().startswith(LINE + b"\n" + SECOND + b"\n")
    assert bool(verdict.broken) is not intact


def _read_summary(text: bytes) -> None:
    (CALLS / "summaries").mkdir(exist_ok=True)
    (CALLS / "summaries" / f"{CALL_FILE.stem}.json.gz").write_bytes(gzip.compress(text))
    Summaries(CALLS).find(CALL_FILE)


def _mutations() -> None:
    for wanted in (audit_reading.Filter(), FILTER):
        for found in audit_reading.mutation_page(MUTATIONS, WINDOW, 0, wanted, 100).records:
            record(found)
    audit_verifying.verify_mutations(MUTATIONS, WINDOW)


def _open_calls() -> None:
    files = chain_files.ChainFiles(CALLS, "calls", START, 1 << 20)
    try:
        files.open()
    finally:
        files.close()


PKI = folder("pki")
AUTHORITY = development.DevelopmentPki(PKI / "authority")
OFFLINE_CA = authority.Authority.create(PKI / "offline", "CA")
SHOWN = PKI / "shown.pem"
LEAF = AUTHORITY.issue(development.Identity("node", "node-1"))
LEAF_DER = x509.load_pem_x509_certificate(LEAF.certificate.read_bytes()).public_bytes(serialization.Encoding.DER)
CA_PEM = AUTHORITY.certificate_path.read_bytes()
CA = x509.load_pem_x509_certificate(CA_PEM)
CA_DER = CA.public_bytes(serialization.Encoding.DER)
FINGERPRINT = CA.fingerprint(hashes.SHA256()).hex()
CA_KEY = PKI / "ca.key"
PASSPHRASE = PKI / "ca.pass"
AUTHORITY.authority.save_key(CA_KEY, b"passphrase")
PASSPHRASE.touch(mode=0o600)
PASSPHRASE.write_bytes(b"passphrase")


class Pair:
    """The certificate files of a node, one of which is altered."""

    def __init__(self, name: str) -> None:
        home = folder(name)
        self.ca = home / "ca.pem"
        self.certificate = home / "node.pem"
        self.private_key = home / "node.key"
        self.ca.write_bytes(CA_PEM)
        self.certificate.write_bytes(LEAF.certificate.read_bytes())
        self.private_key.write_bytes(LEAF.private_key.read_bytes())


CERTIFICATE, PRIVATE_KEY, RENEWED = Pair("certificate"), Pair("private key"), Pair("renewed")


def _certificate() -> None:
    tls_files.validity(CERTIFICATE)
    tls_files.read(CERTIFICATE)


def _settle() -> None:
    """A renewal with a damaged certificate is abandoned, and the current pair stays."""
    tls_files.recover_replacement(RENEWED)
    RENEWED.certificate.write_bytes(LEAF.certificate.read_bytes())


ALTERED_CA = PKI / "altered-ca.pem"
ALTERED_KEY = PKI / "altered-ca.key"
ALTERED_PASSPHRASE = PKI / "altered-ca.pass"
SIGNER = Pair("signer")
SIGNER.ca.write_bytes(OFFLINE_CA.certificate_pem)
SIGNER_CA = node_ca.NodeCa(SIGNER, None)
REQUESTED = x509.load_pem_x509_csr(SIGNER_CA.create_request("node-1")).public_key()
INTERMEDIATE = OFFLINE_CA.sign_intermediate(REQUESTED, "node-1")


def _load_ca(certificate, key, passphrase) -> None:
    paths = development.Material(certificate, LEAF.certificate, LEAF.private_key)
    node_ca.NodeCa(paths, CaSection(key_file=key, passphrase_file=passphrase))


JOIN = folder("join")
CONFIGURED = folder("configuration")
for _name in ("ca.pem", "node.pem", "node.key"):
    (CONFIGURED / _name).touch()
NODE = (NODE_TOML + '[tracing]\nendpoint = "http://127.0.0.1:4317"\n').encode()
STARTS = folder("starts")
SEAL_KEY = folder("seal key") / "seal.key"
PENDING = {"request_id": "r", "node_id": "node-4", "csr": "AAAA", "private_key": "AAAA"}

DECODERS = (
    Decoder(
        "audit file of calls as it is read",
        (
            "qkms_node.audit.segments",
            "qkms_node.audit.records",
            "qkms_node.service.audit.reader",
            "qkms_node.service.audit.verifier",
        ),
        file(CALL_FILE, _calls),
        LINE + b"\n" + SECOND + b"\n",
        regressions=(
            LINE.replace(b":1700000000000", b":null") + b"\n",
            LINE.replace(b":1700000000000", b":1e999") + b"\n",
            LINE.replace(b'"p"', b"[" * 100_000) + b"\n",
            LINE.replace(b'{"n":1,', b'{"n":' + b"9" * 5_000 + b",") + b"\n" + SECOND + b"\n",
            LINE.replace(b'"p"', b'"\\ud800"') + b"\n",
        ),
    ),
    Decoder(
        "summary of an audit file",
        ("qkms_node.audit.summaries",),
        _read_summary,
        msgspec.json.encode(Summary(LINE, END, 1, 2, {"m"}, {"OK"})),
    ),
    Decoder(
        "audit file of calls as it is opened",
        ("qkms_node.audit.chain_files",),
        file(CALL_FILE, _open_calls),
        LINE + b"\n" + SECOND + b"\n",
        (audit.AuditBroken,),
        regressions=(b"x\n" + LINE.replace(b'{"n":1,', b'{"n":' + b"9" * 5_000 + b",") + b"\n",),
    ),
    Decoder(
        "audit file of mutations",
        ("qkms_node.service.audit.reader", "qkms_node.service.audit.verifier"),
        file(MUTATIONS / "mutations-000000000001.jsonl", _mutations),
        MUTATION + b"\n",
        regressions=(MUTATION.replace(b'{"n":1,', b'{"n":' + b"9" * 5_000 + b",") + b"\n",),
    ),
    Decoder(
        "certificate of the CA",
        ("qkms_node.pki.node_ca",),
        file(ALTERED_CA, lambda: _load_ca(ALTERED_CA, CA_KEY, PASSPHRASE)),
        CA_PEM,
        (authority.AuthorityUnusable,),
    ),
    Decoder(
        "key of the CA",
        ("qkms_node.pki.node_ca",),
        file(ALTERED_KEY, lambda: _load_ca(AUTHORITY.certificate_path, ALTERED_KEY, PASSPHRASE)),
        CA_KEY.read_bytes(),
        (authority.AuthorityUnusable,),
    ),
    Decoder(
        "passphrase of the CA",
        ("qkms_node.pki.node_ca",),
        file(ALTERED_PASSPHRASE, lambda: _load_ca(AUTHORITY.certificate_path, CA_KEY, ALTERED_PASSPHRASE)),
        b"passphrase\n",
        (authority.AuthorityUnusable,),
        regressions=(b"", bytes(2_000), b"\xff"),
    ),
    Decoder(
        "intermediate for a node",
        ("qkms_node.pki.node_ca", "qkms.pki.chains"),
        lambda pem: SIGNER_CA.check_response(pem, authority.Subject("spiffe://example/node/node-1", "node-1")),
        chains.to_pem([INTERMEDIATE]),
        (authority.AuthorityUnusable,),
    ),
    Decoder(
        "certificate to renew",
        ("qkms.pki.authority",),
        OFFLINE_CA.renew,
        OFFLINE_CA.issue(authority.Subject("spiffe://example/service/a", "service a", ("a.example",)))[0],
        (authority.AuthorityUnusable,),
    ),
    Decoder(
        "certificate file whose expiry is announced",
        ("qkms_node.pki.expiry",),
        file(STARTS / "listener.pem", lambda: expiry.read_validities.__wrapped__(STARTS / "listener.pem", ())),
        LEAF.certificate.read_bytes(),
    ),
    Decoder(
        "certificate file that may be classical",
        ("qkms_node.assembly.classical_parts",),
        file(STARTS / "classical.pem", lambda: classical_parts._inspect(STARTS / "classical.pem")),
        CA_PEM,
    ),
    Decoder(
        "CA that allows only ML-DSA",
        ("qkms.pki.algorithms",),
        lambda raw: (
            algorithms.is_weakened_der([LEAF_DER, raw]),
            algorithms.algorithm_under_file(pem := ssl.DER_cert_to_PEM_cert(raw).encode()),
            algorithms.algorithm_of_renewal(pem, pem),
        ),
        ssl.PEM_cert_to_DER_cert(Authority.generate("CA", algorithm=algorithms.ML_DSA).certificate_pem.decode()),
    ),
    Decoder(
        "certificate whose renewal may be due",
        ("qkms.pki.renewal",),
        lambda raw: (
            renewal.needs_new_ca(raw, CA_PEM),
            renewal.issuer(raw, CA_PEM),
            renewal.validity(raw),
            renewal.create_renewal_request(raw, raw),
        ),
        LEAF.certificate.read_bytes(),
        UNREADABLE,
    ),
    Decoder(
        "certificate to show",
        ("qkms_client.cli.commands.access.cert",),
        file(SHOWN, lambda: cert._row(SHOWN)),
        LEAF.certificate.read_bytes(),
        # An issuer that is not UTF-8.
        regressions=(ssl.DER_cert_to_PEM_cert(LEAF_DER.replace(b"development", b"d\xffvelopment")).encode(),),
    ),
    Decoder(
        "certificate of a node",
        ("qkms_node.pki.tls_files",),
        file(CERTIFICATE.certificate, _certificate),
        LEAF.certificate.read_bytes(),
        (tls_files.TlsFilesInvalid,),
    ),
    Decoder(
        "private key of a node",
        ("qkms_node.pki.tls_files",),
        file(PRIVATE_KEY.private_key, lambda: tls_files.read(PRIVATE_KEY)),
        LEAF.private_key.read_bytes(),
        (tls_files.TlsFilesInvalid,),
    ),
    Decoder(
        "certificate of a renewal that a crash left",
        ("qkms.tls.pair_files",),
        file(RENEWED.certificate.with_name("node.pem" + pair_files.TEMPORARY_SUFFIX), _settle),
        LEAF.certificate.read_bytes(),
    ),
    Decoder(
        "names of a certificate",
        ("qkms_node.pki.csr",),
        csr.hosts_of,
        LEAF.certificate.read_bytes(),
        (csr.CsrRefused,),
    ),
    Decoder(
        "join token",
        ("qkms_node.setup.join_input",),
        text(join_input.parse_token),
        b"node-4." + b"A" * 43,
        (JoinFailed,),
    ),
    Decoder(
        "CA that a server shows",
        ("qkms_node.setup.join_input",),
        lambda raw: join_input.find_trusted_ca("h:1", [LEAF_DER, raw], FINGERPRINT),
        CA_DER,
        (JoinFailed,),
    ),
    Decoder(
        "leaf that a server shows",
        ("qkms_node.setup.join_input",),
        lambda raw: join_input.find_trusted_ca("h:1", [raw, CA_DER], FINGERPRINT),
        LEAF_DER,
        (JoinFailed,),
    ),
    Decoder(
        "certificate that a server shows before a call",
        ("qkms.tls.node_identity",),
        lambda raw: node_identity.require_node("h:1", raw),
        LEAF_DER,
        (node_identity.NotANode,),
    ),
    Decoder(
        "starts of a member",
        ("qkms_node.consensus.journal.starts",),
        file(STARTS / "starts", lambda: Starts(STARTS).include(b"another start of.")),
        msgspec.msgpack.encode({"own": [bytes(16)], "whole_ns": 1, "peers": {"node-2": bytes(16)}}),
    ),
    Decoder(
        "certificate that a joining node is given",
        ("qkms_node.setup.join_input",),
        lambda raw: join_input.verify_issued("h:1", raw, CA_PEM),
        LEAF_DER,
        (JoinFailed,),
    ),
    Decoder(
        "configuration that a joining node is given",
        ("qkms_node.setup.join_input",),
        text(lambda shared: join_input.parse_shared_config("h:1", shared, "node-1")),
        NODE_TOML.encode(),
        (JoinFailed,),
        regressions=(*NO_TOML, b"", b"cluster = 1", b"[cluster]\nmembers = [1]"),
    ),
    Decoder(
        "settings that a joining node inherits",
        ("qkms_node.setup.join_config",),
        text(lambda inherited: join_config.parse_inheritance("h:1", inherited)),
        b'[origin]\nid = "a"\nraft_address = "h:1"\nrpc_address = "h:2"\n[settings.seal]\nmode = "peers"\n',
        (JoinFailed,),
        regressions=(*NO_TOML, b"origin = 1"),
    ),
    Decoder(
        "join --set",
        ("qkms_node.setup.join_overrides",),
        text(lambda option: join_overrides.parse_overrides([option])),
        b"northbound.saes=['sae-*']",
        (JoinFailed,),
        regressions=(b"=", b"seal.module=1", b"seal.module=", b"log.level=" + b"[" * 5_000),
    ),
    Decoder(
        "request of a joining node",
        ("qkms_node.setup.join",),
        file(JOIN / "join.json", lambda: join.read_pending(JOIN / "join.json")),
        json.dumps(PENDING).encode(),
        (JoinFailed,),
        regressions=(b'{"a":' * 100_000, b'{"\xff":1}'),
    ),
    Decoder(
        "configuration in the way of a joining node",
        ("qkms_node.setup.join",),
        file(JOIN / "node.toml", lambda: join.check_folder(JOIN / "node.toml", "node-1")),
        NODE,
        (JoinFailed,),
        regressions=NO_TOML,
    ),
    Decoder(
        "node configuration",
        ("qkms_node.config.node",),
        file(CONFIGURED / "node.toml", lambda: node.load(CONFIGURED / "node.toml")),
        NODE,
        (ConfigError,),
        regressions=(
            *NO_TOML,
            NODE.replace(b"http://127.0.0.1:4317", b"http://[127.0.0.1:4317"),
            NODE.replace(b"ca.pem", b"ca\\u0000.pem"),
            NODE.replace(b"ca.pem", b"9" * 5_000),
        ),
    ),
    Decoder(
        "seal key of a node",
        ("qkms_node.service.root_store.seals.keyfile",),
        file(SEAL_KEY, lambda: keyfile.KeyFileSeal(SEAL_KEY, "c", "n")),
        bytes(range(32)),
        (SealError,),
    ),
    Decoder(
        "record of the expired mutations",
        ("qkms_node.audit.archive",),
        file(ARCHIVED / archive.EXPIRED, lambda: archive.read_expired(ARCHIVED)),
        b"7",
    ),
    Decoder(
        "record of the archived calls",
        ("qkms_node.audit.archive",),
        file(ARCHIVED / archive.RECORD, lambda: archive.chain_start(ARCHIVED, START)),
        json.dumps({"length": 7, "head": "ab" * 32}).encode(),
        regressions=(b"[" * 100_000,),
    ),
)
