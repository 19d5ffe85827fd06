"""`qkms.tls` against Python's `ssl`: the same verdicts on certificates, and the hybrid group on top."""

import errno
import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from unittest.mock import patch

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from OpenSSL import SSL

from qkms import tls
from qkms.fs.pem import PemText
from qkms.tls.reload import Reloader

HOST = "kme.site.example"
CA = x509.BasicConstraints(ca=True, path_length=None)


@dataclass
class Issued:
    certificate: x509.Certificate
    key: object
    sent: list = field(default_factory=list)

    @property
    def pem(self):
        return PemText(b"".join(one.public_bytes(Encoding.PEM) for one in (self.certificate, *self.sent)))

    @property
    def private(self):
        return PemText(self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))

    @property
    def der(self):
        return self.certificate.public_bytes(Encoding.DER)


def issue(issuer, name, *extensions, days=(-1, 9), key=None):
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    begin, end = (datetime.now(UTC) + timedelta(days=one) for one in days)
    issuer_name = issuer.certificate.subject if issuer else subject
    builder = x509.CertificateBuilder(
        issuer_name, subject, key.public_key(), x509.random_serial_number(), begin, end
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=not isinstance(extension, x509.SubjectAlternativeName))
    sent = [issuer.certificate, *issuer.sent] if issuer and issuer.certificate.issuer != issuer_name else []
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key, sent)


def dns(name):
    return x509.SubjectAlternativeName([x509.DNSName(name)])


def usage(**allowed):
    names = "digital_signature content_commitment key_encipherment data_encipherment key_agreement key_cert_sign"
    return x509.KeyUsage(*(allowed.get(name, False) for name in names.split()), False, False, False)


ROOT = issue(None, "root", CA)
MIDDLE = issue(ROOT, "middle", CA, days=(-1, 5))
GOOD = issue(ROOT, "good", dns(HOST))
BELOW_MIDDLE = issue(MIDDLE, "leaf", dns(HOST))
OLD_ROOT = issue(None, "old root", CA, days=(-9, -1))
NO_DEPTH = issue(ROOT, "no depth", x509.BasicConstraints(ca=True, path_length=0))
ADDRESS = issue(ROOT, "leaf", x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]))
WEAK = issue(ROOT, "leaf", dns(HOST), key=rsa.generate_private_key(65537, 1024))  # noqa: S505
BOTH = {"server", "client"}
NEITHER = set()
AS_CLIENT = {"client"}
AS_SERVER = {"server"}


def below(*extensions, **options):
    return issue(issue(ROOT, "issuer", *extensions, **options), "leaf", dns(HOST))


def case(peer, accepted, ca=ROOT, host=HOST, **options):
    return peer, accepted, ca, host, options


CASES = {
    "good": case(GOOD, BOTH),
    "intermediate": case(BELOW_MIDDLE, BOTH),
    "intermediate not sent": case(Issued(BELOW_MIDDLE.certificate, BELOW_MIDDLE.key), NEITHER),
    "intermediate as anchor": case(BELOW_MIDDLE, NEITHER, MIDDLE),
    "partial chain": case(BELOW_MIDDLE, BOTH, MIDDLE, partial_chain=True),
    "pinned leaf": case(GOOD, BOTH, GOOD, partial_chain=True),
    "sibling of a pinned leaf": case(issue(ROOT, "good", dns(HOST)), NEITHER, GOOD, partial_chain=True),
    "self-signed": case(issue(None, "leaf", dns(HOST)), NEITHER),
    "forged issuer": case(issue(issue(None, "root", CA), "leaf", dns(HOST)), NEITHER),
    "expired": case(issue(ROOT, "leaf", dns(HOST), days=(-9, -1)), NEITHER),
    "not yet valid": case(issue(ROOT, "leaf", dns(HOST), days=(1, 9)), NEITHER),
    "expired intermediate": case(below(CA, days=(-9, -1)), NEITHER),
    "expired root": case(issue(OLD_ROOT, "leaf", dns(HOST)), NEITHER, OLD_ROOT),
    "issuer is no CA": case(below(x509.BasicConstraints(ca=False, path_length=None)), NEITHER),
    "issuer without constraints": case(below(), NEITHER),
    "issuer may not sign": case(below(CA, usage(digital_signature=True)), NEITHER),
    "path too long": case(issue(issue(NO_DEPTH, "deeper", CA), "leaf", dns(HOST)), NEITHER),
    "name constraint": case(below(CA, x509.NameConstraints([x509.DNSName("other.example")], None)), NEITHER),
    "unknown critical extension": case(
        issue(ROOT, "leaf", dns(HOST), x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3"), b"\5\0")),
        NEITHER,
    ),
    "for servers": case(
        issue(ROOT, "leaf", dns(HOST), x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])), AS_SERVER
    ),
    "for clients": case(
        issue(ROOT, "leaf", dns(HOST), x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])), AS_CLIENT
    ),
    "key may not sign": case(issue(ROOT, "leaf", dns(HOST), usage(data_encipherment=True)), NEITHER),
    "weak key": case(WEAK, NEITHER),
    "weak key, legacy": case(WEAK, BOTH, legacy_ciphers=True),
    "other host": case(GOOD, AS_CLIENT, host="other.site.example"),
    "common name only": case(issue(ROOT, HOST), AS_CLIENT),
    "common name beside another name": case(issue(ROOT, HOST, dns("other.example")), AS_CLIENT),
    "name in capitals": case(issue(ROOT, "leaf", dns(HOST.upper())), BOTH),
    "wildcard": case(issue(ROOT, "leaf", dns("*.site.example")), BOTH),
    "wildcard for two labels": case(issue(ROOT, "leaf", dns("*.site.example")), AS_CLIENT, host=f"a.{HOST}"),
    "partial wildcard": case(issue(ROOT, "leaf", dns("k*.site.example")), AS_CLIENT),
    "name with NUL": case(issue(ROOT, "leaf", dns(f"{HOST}\0.other.example")), AS_CLIENT),
    "address": case(ADDRESS, BOTH, host="127.0.0.1"),
    "other address": case(ADDRESS, AS_CLIENT, host="127.0.0.2"),
    "address as a DNS name": case(issue(ROOT, "127.0.0.1", dns("127.0.0.1")), AS_CLIENT, host="127.0.0.1"),
}


class Standard:
    """An end made with `ssl`, with the methods of a Session. Without `ca` it accepts any peer."""

    def __init__(self, folder, own, *, server, ca=None, host=None, maximum=None, ciphers=None, **options):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = host is not None
        context.hostname_checks_common_name = False
        context.verify_mode = ssl.CERT_REQUIRED if ca else ssl.CERT_NONE
        context.maximum_version = maximum or ssl.TLSVersion.TLSv1_3
        if ciphers or options.get("legacy_ciphers") or not ca:
            context.set_ciphers(ciphers or "DEFAULT:@SECLEVEL=1")
        if options.get("partial_chain"):
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if ca:
            context.load_verify_locations(cadata=ca.der)
        if own:
            (folder / "own.pem").write_bytes(own.pem.content + own.private.content)
            context.load_cert_chain(folder / "own.pem")
        self.context = context
        self._server = server
        self._host = host
        self.restart()

    def restart(self, session=None):
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = self.context.wrap_bio(self._incoming, self._outgoing, self._server, self._host, session)
        self.established = False

    def receive(self, data):
        self._incoming.write(data)
        with suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()
            self.established = True
            self.tls.read()

    def drain(self):
        return self._outgoing.read()


def connect(client, server):
    for _ in range(4):
        client.receive(server.drain())
        server.receive(client.drain())
    assert client.established
    assert server.established
    return client, server


def accepts(client, server):
    try:
        connect(client, server)
    except ssl.SSLError:
        return False
    return True


def serve(own=GOOD, ca=ROOT, **options):
    return tls.Session(tls.server_context([ca.pem], own.pem, own.private, **options))


def dial(own=GOOD, ca=ROOT, host=HOST, **options):
    pair = (own.pem, own.private) if own else ()
    return tls.Session(tls.client_context([ca.pem], *pair, **options), host)


@pytest.mark.parametrize("maximum", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
@pytest.mark.parametrize("role", ["server", "client"])
@pytest.mark.parametrize("name", CASES)
@pytest.mark.slow
def test_verdict_equals_that_of_ssl(tmp_path, name, role, maximum):
    peer, accepted, ca, host, options = CASES[name]

    def build_peer():
        return Standard(tmp_path, peer, server=role == "server", maximum=maximum)

    if role == "server":
        standard = accepts(Standard(tmp_path, GOOD, server=False, ca=ca, host=host, **options), build_peer())
        ours = accepts(dial(ca=ca, host=host, **options), build_peer())
    else:
        standard = accepts(build_peer(), Standard(tmp_path, GOOD, server=True, ca=ca, **options))
        ours = accepts(build_peer(), serve(ca=ca, **options))
    assert ours == standard == (role in accepted)


@pytest.mark.parametrize("name", [name for name in CASES if name != "weak key"])
def test_later_verification_equals_that_of_the_handshake(name):
    peer, accepted, ca, _, options = CASES[name]
    sent = [peer.der, *(one.public_bytes(Encoding.DER) for one in peer.sent)]
    assert (serve(ca=ca, **options).context.verify(sent) is not None) == ("client" in accepted)


def test_chain_names_its_anchor_and_earliest_end_and_falls_with_its_ca():
    _, server = connect(dial(BELOW_MIDDLE), serve())
    chain = server.peer
    assert (chain.leaf, chain.anchor) == (BELOW_MIDDLE.certificate, ROOT.der)
    assert chain.expires == MIDDLE.certificate.not_valid_after_utc.timestamp()
    assert serve().context.verify(chain.certificates) == chain
    assert serve(ca=issue(None, "root", CA)).context.verify(chain.certificates) is None
    assert serve().context.verify([b"junk"]) is serve().context.verify([]) is None


@pytest.mark.parametrize("host", ["", ".site.example", f"{HOST}\0.other"])
def test_host_that_would_match_too_much_is_refused(host):
    with pytest.raises(tls.TlsError, match="not a valid host name"):
        dial(host=host)


def dial_with_groups(groups):
    context = tls.client_context([ROOT.pem], GOOD.pem, GOOD.private)
    assert tls._lib.SSL_CTX_set1_curves_list(context.openssl._context, groups)
    return tls.Session(context)


def test_hybrid_group_wins_even_over_a_classical_key_share():
    for client in (dial(), dial(require_hybrid=True), dial_with_groups(b"*X25519:X25519MLKEM768")):
        assert [end.group for end in connect(client, serve())] == [tls.HYBRID_GROUP] * 2


def test_classical_peer_is_served_unless_the_hybrid_group_is_required(tmp_path):
    assert connect(dial_with_groups(b"X25519"), serve())[1].group == "x25519"
    assert not accepts(dial_with_groups(b"X25519"), serve(require_hybrid=True))
    old = {"maximum": ssl.TLSVersion.TLSv1_2}
    assert not accepts(Standard(tmp_path, GOOD, server=False, **old), serve(require_hybrid=True))
    assert not accepts(Standard(tmp_path, GOOD, server=False, **old), serve(minimum_version="1.3"))
    assert not accepts(dial(require_hybrid=True), Standard(tmp_path, GOOD, server=True, **old))


def test_legacy_ciphers_are_opt_in(tmp_path):
    own = issue(ROOT, "leaf", dns(HOST), key=rsa.generate_private_key(65537, 2048))
    old = {"maximum": ssl.TLSVersion.TLSv1_2, "ciphers": "AES128-SHA"}
    assert not accepts(Standard(tmp_path, GOOD, server=False, **old), serve(own))
    _, server = connect(Standard(tmp_path, GOOD, server=False, **old), serve(own, legacy_ciphers=True))
    assert (server.version, server.cipher, server.group) == ("TLSv1.2", "AES128-SHA", "none")


def test_client_certificates_are_required_optional_or_not_requested():
    untrusted = issue(None, "leaf")
    assert not accepts(dial(None), serve())
    assert not accepts(dial(untrusted), serve(client_certificates="optional"))
    assert connect(dial(None), serve(client_certificates="optional"))[1].peer is None
    assert connect(dial(), serve(client_certificates="optional"))[1].peer.leaf == GOOD.certificate
    assert connect(dial(), serve(client_certificates="none"))[1].peer is None


@pytest.mark.parametrize("maximum", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_sessions_are_not_resumed(tmp_path, maximum):
    client, server = connect(Standard(tmp_path, GOOD, server=False, maximum=maximum), serve())
    client.restart(client.tls.session)
    connect(client, tls.Session(server.context))
    assert not client.tls.session_reused


def test_server_chooses_the_protocol():
    assert connect(dial(alpn=["b", "a"]), serve(alpn=["a", "b"]))[0].alpn == "a"
    assert connect(dial(alpn=["c"]), serve(alpn=["a"]))[1].alpn is None


@pytest.mark.parametrize("step", [1, 1000, 16406, 10**6])
def test_data_survives_any_segmentation(step):
    client, server = connect(dial(), serve())
    messages = [b"a", b"", bytes(range(256)) * 64, b"b" * 40_000]
    wire = b"".join(map(client.send, messages)) + client.close()
    assert b"".join(server.receive(wire[at : at + step]) for at in range(0, len(wire), step)) == b"".join(messages)
    assert server.peer_closed


def test_both_ends_learn_why_a_handshake_failed():
    client = dial(CASES["expired"][0])
    server = serve()
    with pytest.raises(tls.TlsError, match="certificate has expired"):
        connect(client, server)
    assert server.peer is None
    with pytest.raises(tls.TlsError, match="alert certificate expired"):
        client.receive(server.drain())


def test_a_name_constraint_holds_for_dns_names_and_not_for_a_nodes_id():
    constrained = issue(ROOT, "ca", CA, x509.NameConstraints([x509.DNSName("site.example")], None))
    assert accepts(dial(), serve(issue(constrained, "kms1.fra", dns(HOST))))
    assert not accepts(dial(host="kms1.fra"), serve(issue(constrained, "kms1.fra", dns("kms1.fra"))))


def test_changed_record_ends_the_session():
    client, server = connect(dial(), serve())
    record = client.send(b"data")
    with pytest.raises(tls.TlsError, match=r"bad record mac|bad decrypt"):
        server.receive(record[:-1] + bytes([record[-1] ^ 1]))
    with pytest.raises(tls.TlsError):
        server.receive(record)


def test_unusable_files_are_refused(tmp_path):
    encrypted = PemText(GOOD.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"x")))
    for ca, key, why in (
        (tmp_path / "missing", GOOD.private, "No such file"),
        (PemText(b""), GOOD.private, "no certificate"),
        (ROOT.pem, ROOT.private, "mismatch"),
        (ROOT.pem, WEAK.private, "belong together"),
        (ROOT.pem, encrypted, "is encrypted"),
    ):
        with pytest.raises(tls.TlsFilesError, match=why):
            tls.server_context([ca], GOOD.pem, key)


def test_reloader_keeps_the_previous_files_and_reports_once(tmp_path):
    ca = tmp_path / "ca.pem"
    problems = []

    def replace(content):
        (tmp_path / "new").write_bytes(content)
        (tmp_path / "new").rename(ca)

    replace(ROOT.pem.content)
    reloader = Reloader([ca], lambda: tls.client_context([ca]), problems.append)
    first = reloader.get_current()
    replace(b"")
    assert reloader.get_current() is reloader.get_current() is first
    assert len(problems) == 1
    replace(OLD_ROOT.pem.content)
    assert first.verify([GOOD.der])
    assert not reloader.get_current().verify([GOOD.der])


def test_reloader_retries_after_a_transient_read_error(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms.tls.reload.RETRY_S", 0)
    ca = tmp_path / "ca.pem"
    new = tmp_path / "new.pem"
    problems = []
    ca.write_bytes(ROOT.pem.content)
    reloader = Reloader([ca], lambda: tls.client_context([ca]), problems.append)
    new.write_bytes(OLD_ROOT.pem.content)
    new.rename(ca)
    with patch("qkms.fs.pem.read_file", side_effect=OSError(errno.EIO, "I/O error")):
        assert all(reloader.get_current().verify([GOOD.der]) for _ in range(2))
    assert not reloader.get_current().verify([GOOD.der])
    assert reloader.get_current() is reloader.get_current()
    assert len(problems) == 1


def test_legacy_client_sends_a_small_hello_and_still_gets_the_hybrid_group():
    client = dial(legacy_ciphers=True)
    client.receive(b"")
    assert len(client.drain()) < 1000
    assert connect(dial(legacy_ciphers=True), serve())[0].group == tls.HYBRID_GROUP


def test_server_refuses_renegotiation():
    context = tls.server_context([ROOT.pem], GOOD.pem, GOOD.private)
    context.openssl.set_max_proto_version(SSL.TLS1_2_VERSION)
    client, server = connect(dial(), tls.Session(context))
    assert client._connection.renegotiate()
    with pytest.raises(tls.TlsError, match="no renegotiation"):
        connect(client, server)


def test_client_follows_a_server_that_asks_for_its_certificate_by_renegotiation(monkeypatch):
    monkeypatch.setattr(SSL, "OP_NO_RENEGOTIATION", 0)
    context = tls.server_context([ROOT.pem], GOOD.pem, GOOD.private, client_certificates="none")
    monkeypatch.undo()
    context.openssl.set_max_proto_version(SSL.TLS1_2_VERSION)
    client, server = connect(dial(), tls.Session(context))
    server._connection.set_verify(SSL.VERIFY_PEER)
    assert server._connection.renegotiate()
    server._connection.do_handshake()
    connect(client, server)
    assert server.peer.leaf == GOOD.certificate
    assert client.receive(server.send(b"key")) == b"key"
