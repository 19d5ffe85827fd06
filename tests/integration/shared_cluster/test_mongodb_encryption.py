"""MongoDB's client-side field level encryption, with pymongo and libmongocrypt, keeps its master keys in KMIP."""

import os
import subprocess
from pathlib import Path

import pytest
from bson.codec_options import CodecOptions
from pymongo import MongoClient
from pymongo.encryption import Algorithm, ClientEncryption
from pymongo.errors import EncryptionError

from other_servers.other_programs import program
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

RANDOM = Algorithm.AEAD_AES_256_CBC_HMAC_SHA_512_Random


@pytest.fixture(scope="module")
def mongo(tmp_path_factory):
    folder = tmp_path_factory.mktemp("mongod")
    [port] = free_ports(1)
    command = [program("mongod"), "--dbpath", folder, "--bind_ip", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen([*command, "--nounixsocket", "--logpath", folder / "log"]) as server:
        try:
            with MongoClient("127.0.0.1", port, serverSelectionTimeoutMS=int(1_000 * patient(30))) as client:
                client.admin.command("ping")
                yield client
        finally:
            server.kill()


@pytest.fixture
def encryption_at(mongo, faces, healthy, tmp_path):
    """Makes clients with empty caches, by the number of their node."""
    kmip = faces["kmip"]
    both = tmp_path / "client.pem"
    both.write_text(Path(kmip["certificate"]).read_text() + Path(kmip["private_key"]).read_text())
    tls = {"kmip": {"tlsCAFile": kmip["ca"], "tlsCertificateKeyFile": str(both)}}

    def make(node, **others):
        providers = {"kmip": {"endpoint": kmip["addresses"][node]}} | others
        return ClientEncryption(providers, f"{tmp_path.name}.keys", mongo, CodecOptions(), kms_tls_options=tls)

    return make


@pytest.mark.parametrize(("delegated", "algorithm"), [(False, "SECRET_DATA"), (True, "AES_256_GCM")])
def test_a_field_needs_its_master_key(encryption_at, healthy, delegated, algorithm):
    master_key = {"delegated": delegated}
    with encryption_at(0) as first:
        data_key = first.create_data_key("kmip", master_key=master_key)
        field = first.encrypt("123-45-6789", RANDOM, key_id=data_key)
        old = first.get_key(data_key)["masterKey"]["keyId"]
        assert first.rewrap_many_data_key({}, "kmip", master_key).bulk_write_result.modified_count == 1
        new = first.get_key(data_key)["masterKey"]["keyId"]
    assert healthy.operator.get_key(new).algorithm == algorithm

    healthy.operator.disable_key(old)
    with encryption_at(2) as second:
        assert second.decrypt(field) == "123-45-6789"

    healthy.operator.disable_key(new)
    healthy.observer.wait_agreement()
    with encryption_at(1) as third, pytest.raises(EncryptionError, match="KEY_DISABLED"):
        third.decrypt(field)


def test_data_keys_move_in_and_away(encryption_at, mongo, healthy, tmp_path):
    local = {"local": {"key": os.urandom(96)}}
    keys = mongo[tmp_path.name].keys
    with encryption_at(0, **local) as client:
        field = client.encrypt("123-45-6789", RANDOM, key_id=client.create_data_key("local"))
        client.rewrap_many_data_key({}, "kmip", {})
    (master_key,) = keys.distinct("masterKey")
    with encryption_at(1) as client:
        assert client.decrypt(field) == "123-45-6789"

    with encryption_at(2, **local) as client:
        client.rewrap_many_data_key({}, "local")
    assert keys.distinct("masterKey") == [{"provider": "local"}]
    healthy.operator.disable_key(master_key["keyId"])
    with ClientEncryption(local, keys.full_name, mongo, CodecOptions()) as client:
        assert client.decrypt(field) == "123-45-6789"
