"""Whatever a real node of 0.1.0 lacks, the SDK raises UpgradeRequired."""

import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

from protocols.vault_backups import make_backup
from qkms_client import Client, Profile, Rule, errors
from qkms_client.types.certificates import CertificateSelector
from qkms_dev.cluster.waits import patient
from real_clusters import released

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DAY = timedelta(days=1)
SERVER = """
import sys
import structlog
from qkms_client.testing import MemoryServer

structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
with MemoryServer() as server:
    profile = server.profile("job")
    print(server.address, profile.ca, profile.certificate, profile.private_key, sep="\\t", flush=True)
    sys.stdin.read()
"""
FEATURES = {
    "an algorithm": lambda kms: kms.create_key("a", algorithm="AES_128_GCM"),
    "an algorithm in a filter": lambda kms: list(kms.list_keys(algorithm="RSA_2048")),
    "a key id with a mount": lambda kms: kms.create_key("team:k"),
    "a key id with capitals": lambda kms: kms.get_key("Orders"),
    "a lead time at creation": lambda kms: kms.create_key("b", algorithm="ED25519", lead_time=DAY),
    "a lead time later": lambda kms: kms.update_key("signer", lead_time=DAY),
    "older versions": lambda kms: kms.update_key("signer", allow_older_versions=True),
    "a gradual rotation": lambda kms: kms.begin_rotation("signer"),
    "MACs with all versions": lambda kms: kms.mac_all_versions("index", b"x"),
    "another hash": lambda kms: kms.sign("signer", b"x", hash_algorithm="sha384"),
    "a key from Vault": lambda kms: kms.import_vault_backup("moved", make_backup()),
    "issuers": lambda kms: list(kms.list_issuers()),
    "own keys": lambda kms: kms.create_policy("own", [Rule(("keys.get",), own_keys=True)]),
    "a token's longest life": lambda kms: kms.create_token("other", ttl=DAY, max_ttl=DAY),
    "sites": lambda kms: kms.get_topology(),
    "revocations": lambda kms: kms.revoke_certificates(CertificateSelector(principal="other")),
}


@pytest.fixture(scope="module")
def kms(tmp_path_factory):
    folder = tmp_path_factory.mktemp("released")
    command = [released.install("a0bb15a"), "-c", SERVER]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=folder, text=True) as server:
        address, *files = server.stdout.readline().rstrip("\n").split("\t")
        times = {"timeout_s": patient(30), "attempt_timeout_s": patient(30)}
        with Client(Profile({"memory-1": address}, *map(Path, files), **times)) as client:
            client.create_key("signer", algorithm="ECDSA_P256_SHA256")
            client.create_key("index", algorithm="HMAC_SHA256")
            yield client


def test_every_missing_feature_needs_an_upgrade(kms):
    raised = {}
    for feature, use in FEATURES.items():
        with pytest.raises(errors.QkmsError) as refused:
            use(kms)
        error = refused.value
        raised[feature] = (
            error.reason,
            isinstance(error, errors.UpgradeRequired),
            isinstance(error, errors.Retryable),
        )
    assert raised == dict.fromkeys(FEATURES, ("UPGRADE_REQUIRED", True, False))

    with pytest.raises(errors.InvalidField) as invalid:
        kms.create_key("no key id!")
    assert invalid.value.reason == "INVALID_FIELD"
    with pytest.raises(errors.InvalidField):
        FEATURES["an algorithm"](kms)
