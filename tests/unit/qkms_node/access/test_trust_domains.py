"""What a foreign CA can name, whatever chain a client presents; and its settings."""

import base64
import json
import os
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from foreign_keys.foreign_ca import DOMAIN, WORKLOAD, ForeignCa
from one_node.local_node import config
from qkms.pki.development import Material
from qkms.pki.leaf import build_key_usage
from qkms_node.access.ca_bundles import MAX_CAS, read_bundle
from qkms_node.access.trust_domains import UNTRUSTED, read_platform
from qkms_node.config.expiring_files import list_expiring_files
from qkms_node.config.fields import ConfigError
from qkms_node.config.inheritance import select_inherited
from qkms_node.config.listeners import build_rpc_tls
from qkms_node.config.sections import TrustDomain
from qkms_node.config.shared import describe_shared
from qkms_node.config.trust_domains import check_trust_domains, find_bundle_errors, find_bundle_warnings

OPERATOR = "spiffe://qkms.dev/operator/root"
PLATFORM = f"trustDomains/{DOMAIN}"
CLUSTER, SPIRE, OTHER = ForeignCa("cluster"), ForeignCa(), ForeignCa("other")


@pytest.fixture
def configure(tmp_path):
    def build(bundles=None, ca=CLUSTER.pem):
        domains = []
        for name, content in ({DOMAIN: SPIRE.pem, "other.org": OTHER.pem} if bundles is None else bundles).items():
            (tmp_path / name).write_bytes(content)
            domains.append(TrustDomain(name=name, ca=tmp_path / name))
        (tmp_path / "ca.pem").write_bytes(ca)
        certificate, key = CLUSTER.issue("spiffe://qkms.dev/node/node-1").mount(tmp_path)
        return config(tmp_path, Material(tmp_path / "ca.pem", certificate, key), (), trust_domains=tuple(domains))

    return build


def classify(settings, svid, *more):
    """The platform; empty under the cluster's CA; None if the certificate is refused."""
    presented = [*svid.der, *(ca.certificate.public_bytes(Encoding.DER) for ca in more)]
    chain = build_rpc_tls(settings).build_context().verify(presented)
    return chain and read_platform(chain)


def test_each_ca_names_its_own_domain(configure):
    settings = configure()
    assert classify(settings, SPIRE.issue(WORKLOAD)) == PLATFORM
    assert classify(settings, ForeignCa("nested", SPIRE).issue(WORKLOAD)) == PLATFORM
    assert classify(settings, OTHER.issue("spiffe://other.org/a")) == "trustDomains/other.org"
    assert classify(settings, CLUSTER.issue(OPERATOR)) == ""
    assert classify(settings, CLUSTER.issue(WORKLOAD)) == ""


@pytest.mark.parametrize(
    "uris",
    [
        [],
        [OPERATOR],
        ["spiffe://qkms.dev/node/node-1"],
        ["spiffe://other.org/a"],
        [WORKLOAD, OPERATOR],
        [WORKLOAD, "https://example.org/a"],
        *(
            [f"spiffe://{DOMAIN}{rest}"]
            for rest in ("", "/", "/a/", "//a", "/a/..", "/./a", "/a%2Fb", "/*", "/a?b")
        ),
        *([f"spiffe://{DOMAIN}{rest}"] for rest in ("/a\n", ".evil/a", ":443/a", "@qkms.dev/a", "/" + "a" * 256)),
        ["spiffe://EXAMPLE.org/a"],
        [f"SPIFFE://{DOMAIN}/a"],
    ],
    ids=lambda uris: repr(uris)[:60],
)
def test_foreign_ca_names_nothing_else(configure, uris):
    svid = SPIRE.issue(*uris, common_name="root")
    context = build_rpc_tls(configure()).build_context()
    assert context.verify(svid.der) is None
    assert f"may name only the trust domain {DOMAIN};" in context.explain_refusal(svid.der)


@pytest.mark.parametrize(
    "extension",
    [x509.BasicConstraints(True, None), build_key_usage(digital_signature=True, key_cert_sign=True)],
    ids=["ca", "key_cert_sign"],
)
def test_signing_certificate_is_no_client(configure, extension):
    assert classify(configure(), SPIRE.issue(WORKLOAD, extensions=[extension])) is None


def test_unknown_ca_is_not_told_the_domains(configure):
    svid = ForeignCa().issue(WORKLOAD)
    context = build_rpc_tls(configure()).build_context()
    assert (context.verify(svid.der), context.explain_refusal(svid.der)) == (None, UNTRUSTED)


def test_cross_signing_by_a_foreign_ca_changes_nothing(configure):
    settings = configure()
    assert classify(settings, CLUSTER.issue(OPERATOR), ForeignCa("cluster", SPIRE, CLUSTER.key)) == ""
    assert classify(settings, SPIRE.issue("spiffe://other.org/a"), ForeignCa("other", SPIRE, OTHER.key)) is None
    assert classify(settings, ForeignCa("cluster", SPIRE).issue(OPERATOR)) is None


def test_issuing_ca_is_trusted_without_its_root_and_siblings(configure):
    issuing = ForeignCa("issuing", SPIRE)
    settings = configure({DOMAIN: issuing.pem})
    assert classify(settings, issuing.issue(WORKLOAD)) == PLATFORM
    assert classify(settings, ForeignCa("sibling", SPIRE).issue(WORKLOAD), SPIRE) is None


def test_one_ca_may_serve_two_domains(configure):
    settings = configure({DOMAIN: SPIRE.pem, "other.org": SPIRE.pem})
    assert classify(settings, SPIRE.issue(WORKLOAD)) == PLATFORM
    assert classify(settings, SPIRE.issue("spiffe://other.org/a")) == "trustDomains/other.org"


def test_ca_in_both_files_keeps_its_power_with_a_warning(configure):
    assert not list(find_bundle_warnings(configure().tls, (OPERATOR,)))
    settings = configure(ca=CLUSTER.pem + SPIRE.pem)
    assert classify(settings, SPIRE.issue(WORKLOAD)) == PLATFORM
    assert classify(settings, SPIRE.issue(OPERATOR)) == ""
    shared, admin = find_bundle_warnings(settings.tls, (WORKLOAD,))
    assert "can name operators and nodes" in shared
    assert f"{WORKLOAD} cannot administer" in admin
    [below] = find_bundle_warnings(configure({DOMAIN: ForeignCa("below", CLUSTER).pem}).tls, ())
    assert "can name operators and nodes" in below


def to_jwks(**uses):
    encoded = {use: base64.b64encode(ca.certificate.public_bytes(Encoding.DER)) for use, ca in uses.items()}
    keys = [{"use": f"{use}-svid", "kty": "EC", "x5c": [der.decode()]} for use, der in encoded.items()]
    return json.dumps({"keys": keys, "spiffe_sequence": 1}).encode()


def damage_issuer(ca):
    """`cryptography` loads such a certificate, and OpenSSL does not."""
    der = ca.certificate.public_bytes(Encoding.DER).replace(b"SPIRE", b"\xffPIRE", 1)
    return ssl.DER_cert_to_PEM_cert(der).encode()


def test_spiffe_bundle_gives_only_its_x509_authorities(configure):
    settings = configure({DOMAIN: to_jwks(x509=SPIRE, jwt=OTHER)})
    assert classify(settings, SPIRE.issue(WORKLOAD)) == PLATFORM
    assert classify(settings, OTHER.issue(WORKLOAD)) is None


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "no valid certificates"),
        (SPIRE.pem[:200], "no valid certificates"),
        (b'{"keys": [{"use": "x509-svid", "x5c": ["AAAA"]}]}', "no valid certificates"),
        (damage_issuer(ForeignCa("SPIRE")), "no valid certificates"),
        (to_jwks(jwt=SPIRE), "no key for x509-svid"),
        (SPIRE.pem + b"".join(ForeignCa().pem for _ in range(MAX_CAS)), "more than 32 CAs"),
        (SPIRE.pem + b"\n" * 2**20, "more than 1048576 bytes"),
        (SPIRE.issue(end=-timedelta(seconds=5)).chain[0].public_bytes(Encoding.PEM), "only expired CAs"),
    ],
    ids=range(8),
)
def test_unusable_bundle_concerns_only_its_domain(configure, content, problem):
    settings = configure({DOMAIN: content, "other.org": OTHER.pem})
    assert classify(settings, SPIRE.issue(WORKLOAD)) is None
    assert classify(settings, OTHER.issue("spiffe://other.org/a"))
    assert classify(settings, CLUSTER.issue(OPERATOR)) == ""
    [error] = find_bundle_errors(settings.tls)
    assert problem in error


@given(st.sampled_from([SPIRE.pem, to_jwks(x509=SPIRE)]), st.integers(0, 700), st.binary(max_size=4))
def test_damaged_bundle_has_cas_or_a_problem(tmp_path_factory, content, at, damage):
    path = tmp_path_factory.getbasetemp() / "damaged-bundle"
    path.write_bytes(content[:at] + damage + content[at + len(damage) :])
    os.utime(path, (0, 0))  # Nobody is writing it any more.
    bundle = read_bundle(path)
    assert bool(bundle.cas) != bool(bundle.problem)


@pytest.mark.parametrize(("names", "problem"), [(["qkms.dev"], "own trust domain"), ([DOMAIN] * 2, "twice")])
def test_own_or_repeated_domain_is_refused(configure, names, problem):
    tls = replace(configure().tls, trust_domains=tuple(TrustDomain(name=name, ca=Path()) for name in names))
    with pytest.raises(ConfigError, match=problem):
        check_trust_domains(Path("node.toml"), tls)


def test_domains_are_inherited_and_compared_by_their_cas(configure):
    def describe(bundles):
        return describe_shared(configure(bundles))["tls.trust_domains"]

    inherited = select_inherited(configure({DOMAIN: SPIRE.pem}))
    assert inherited["tls"] == {"trust_domains": [{"name": DOMAIN, "ca": DOMAIN}]}
    assert describe({DOMAIN: SPIRE.pem}) == describe({DOMAIN: to_jwks(x509=SPIRE)})
    different = ({}, {DOMAIN: SPIRE.pem}, {DOMAIN: OTHER.pem}, {"other.org": SPIRE.pem})
    assert len(set(map(describe, different))) == len(different)


@pytest.mark.parametrize(
    ("days", "successor", "warns"),
    [(1, "O=other", False), (60, "O=SPIFFE,2.5.4.5=2", False), (60, "O=other", True)],
)
def test_only_a_ca_without_a_successor_is_announced(configure, days, successor, warns):
    life = timedelta(days=days)
    cas = [
        SPIRE.issue(subject=x509.Name.from_rfc4514_string(name), begin=begin, end=begin + life).chain[0]
        for name, begin in (("O=SPIFFE,2.5.4.5=1", 0 * life), (successor, life / 2))
    ]
    settings = configure({DOMAIN: b"".join(ca.public_bytes(Encoding.PEM) for ca in cas)})
    found = [any(list_expiring_files(settings, datetime.now(UTC) + age * life)) for age in (0.6, 0.9, 1.1, 1.3)]
    assert found == [False, warns, False, True]
