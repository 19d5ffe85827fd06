"""Which of a profile's CAs the verdict looks at."""

from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from qkms.pki.authority import Authority, Subject, to_pem
from qkms_client import Profile, errors
from qkms_client.verdict.credentials import read_caller
from sdk_rigs.verdicts import everywhere, names, three


@pytest.fixture
def profile():
    new, old, unused = (Authority.generate(name) for name in ("example CA 2", "example CA", "unused CA"))
    certificate, key = sorted(old.issue(Subject("me", "spiffe://example/operator/me")))
    bundle = new.certificate_pem + unused.certificate_pem + old.certificate_pem
    return Profile({"node-1": "127.0.0.1:1"}, bundle, certificate, key)


def test_the_first_ca_and_the_callers_issuer_count(profile):
    assert [ca.name for ca in read_caller(profile).cas] == ["CN=example CA 2", "CN=example CA"]


def test_a_missing_signing_node_is_reported_under_a_company_root_only_if_nodes_have_intermediates():
    root = Authority.generate("Example Corporation Root Certification Authority")
    certificate, key = sorted(root.issue(Subject("me", "spiffe://example/operator/me")))
    intermediate = root.sign_intermediate(ec.generate_private_key(ec.SECP256R1()).public_key(), "n1")
    for added, expected in (([], False), ([intermediate], True)):
        caller = read_caller(Profile({"n1": "127.0.0.1:1"}, to_pem([root.certificate, *added]), certificate, key))
        assert ("no-signing-node" in names(everywhere(three(), signs=False), caller)) is expected


@pytest.mark.parametrize("field", ["ca", "certificate"])
def test_a_damaged_file_is_refused(profile, field):
    damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    with pytest.raises(errors.ProfileInvalid, match="not a PEM certificate"):
        read_caller(replace(profile, **{field: damaged}))
