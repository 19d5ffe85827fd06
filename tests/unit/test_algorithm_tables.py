"""A new algorithm fails here until it has its cluster version, and every table that translates names knows it."""

import pytest

from ledgers.ledger_world import request
from qkms import vault_backup
from qkms.crypto import clouds
from qkms.v1.key_pb2 import KeyAlgorithm
from qkms_client import jwt
from qkms_client.types import enums, jwk
from qkms_node.frontends.vault import key_types
from qkms_node.keys import certificate_requests
from qkms_node.keys.algorithms import ALGORITHMS, MACS, SIGNATURES, SYMMETRIC, WITH_PUBLIC_KEY
from qkms_node.keys.schemes import data
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip.labels import SHAPES
from qkms_node.ledger.members.cluster_version import SUPPORTED, required_version

ML_DSA = {"ML_DSA_44", "ML_DSA_65", "ML_DSA_87"}
SLH_DSA = {"SLH_DSA_SHA2_128F", "SLH_DSA_SHA2_192F"}
KEMS = {"ML_KEM_768", "ML_KEM_1024", "X25519MLKEM768"}
POST_QUANTUM = ML_DSA | SLH_DSA | KEMS
CURVES = {"ED25519", "ECDSA_P256_SHA256", "ECDSA_P384_SHA384"}
RSA_FOR_ONE_USE = {f"RSA_{bits}_{padding}_SHA256" for bits in (3072, 4096) for padding in ("PSS", "OAEP")}
RSA = {"RSA_2048", "RSA_3072", "RSA_4096"}

RELEASED = {
    1: {"AES_256_GCM", "HMAC_SHA256", "HMAC_SHA512", *CURVES, *RSA_FOR_ONE_USE, *POST_QUANTUM},
    9: {"AES_128_GCM", "AES_192_GCM", "CHACHA20_POLY1305", "ECDSA_P521_SHA512", "SECRET_DATA", *RSA},
}
"""The algorithms that each released cluster version has added."""

TABLES = {
    "KeyAlgorithm in key.proto": (ALGORITHMS, KeyAlgorithm.keys(), set()),
    "qkms_client.types.enums.Algorithm": (ALGORITHMS, enums.Algorithm.__members__, set()),
    "qkms_node.frontends.vault.key_types.NAMES": (
        ALGORITHMS,
        [KeyAlgorithm.Name(number) for number in key_types.NAMES],
        {"AES_192_GCM", "SECRET_DATA", *KEMS},
    ),
    "qkms.vault_backup._TYPES": (
        ALGORITHMS,
        [KeyAlgorithm.Name(number) for number in vault_backup.ALGORITHMS_OF_VAULT],
        {"AES_192_GCM", "HMAC_SHA512", "SECRET_DATA", *RSA_FOR_ONE_USE, *POST_QUANTUM},
    ),
    "qkms_node.ledger.kmip.labels.SHAPES": (
        ALGORITHMS,
        SHAPES,
        {"SECRET_DATA", "ECDSA_P521_SHA512", *CURVES, *RSA_FOR_ONE_USE, *POST_QUANTUM},
    ),
    "qkms.crypto.clouds.IMPORTED": (
        ALGORITHMS,
        [name for names in clouds.IMPORTED.values() for name in names],
        {"CHACHA20_POLY1305", "SECRET_DATA", *POST_QUANTUM},
    ),
    "qkms.crypto.clouds._HASH_BYTES": (MACS, clouds._HASH_BYTES, set()),
    "qkms_node.keys.schemes.data.AEADS": (SYMMETRIC, data.AEADS, set()),
    "qkms_node.keys.certificate_requests.HASHES": (SIGNATURES, certificate_requests.HASHES, ML_DSA | SLH_DSA),
    "qkms_client.jwt._ALGORITHMS": (SIGNATURES, jwt._ALGORITHMS, ML_DSA | SLH_DSA),
    "qkms_client.types.jwk._FORMS": (WITH_PUBLIC_KEY, jwk._FORMS, SLH_DSA | KEMS),
}
"""For each table: the algorithms that concern it, those that it has, and those that it leaves out on purpose."""


@pytest.mark.parametrize("table", TABLES)
def test_a_table_has_every_algorithm_that_it_does_not_leave_out_on_purpose(table):
    concerned, known, left_out = TABLES[table]
    assert set(concerned) - set(known) == left_out, f"add the algorithm to {table}, or to what that leaves out"


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_no_key_gets_an_algorithm_before_every_member_knows_it(algorithm):
    since = next((version for version, names in RELEASED.items() if algorithm in names), SUPPORTED)
    creation = c.CreateKey(request(), "payments", algorithm, 0, 0, {}, None)
    record = KeyRecord("payments", algorithm, 0, 0, {}, 0, 0, 0, 0)
    for command in (
        creation,
        c.ImportKey(request(), creation, 1, (), ()),
        c.RecoverVersions(request(), record, 1, ()),
    ):
        assert required_version(command) == max(since, command.FACTS.since)
