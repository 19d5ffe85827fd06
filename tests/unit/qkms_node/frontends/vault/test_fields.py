"""Values as Vault 2.0.1 reads them, and fields that release 0.1.0 accepted besides."""

import pytest

from one_node.local_node import ANYTHING
from protocols.frontend_node import frontend_node
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields

pytestmark = pytest.mark.node


def seconds(body, name):
    return fields.duration(body, name).total_seconds()


def versioned(body, name):
    return fields.decode_versioned(name, body[name])


READ = [
    (fields.text, "1234", ["1234", 1234]),
    (fields.text, "1", [True]),
    (fields.flag, True, [True, 1, "1", "t", "T", "true", "True"]),
    (fields.flag, False, [False, 0, "", None, "f", "FALSE"]),
    (fields.number, 1, [1, True, "1", "+1", "01", "0x1", "0b1", "0_1"]),
    (fields.number, 0, ["", "0", "00", None, False]),
    (fields.number, 8, ["010"]),
    (fields.integer, -1, [-1, "-1"]),
    (seconds, 5400, [5400, "5400", "90m", "1.5h", "+1h30m0s", "30m1h", "5400000000us", "1h30m0.5s"]),
    (seconds, 86_400, ["1d"]),
    (seconds, 0, ["", 0, "0", "0s"]),
    (fields.read_bytes, b"hi", ["aGk=", "aGk=\n", "aG\r\nk=", "aGl="]),
    (versioned, (1, b"hi"), ["vault:v1:aGk=", "vault:v0:aGk=", "vault:v01:aGk=", "vault:v+1:aGk=\n"]),
]
REFUSED = [
    (fields.text, [[], ["a"], {}]),
    (fields.flag, ["yes", 2, 1.5, []]),
    (fields.number, [-1, " 1", "1.0", 1.0, [1], "09", 1 << 31, "1" * 5_000]),
    (seconds, ["-2h", True, "2H", "h", "9" * 60 + "h", "1h" * 100, []]),
    (fields.read_bytes, ["aGk", " aGk=", "aGk==", "aGlp=", "aGlp====", "aGk=aGk=", "\u00e4Gk=", "a-_="]),
    (versioned, ["", "aGk=", "vault:v-1:aGk=", "vault:v:aGk=", "vault:v1:!"]),
]


@pytest.mark.parametrize(("read", "expected", "values"), READ)
def test_values_are_converted(read, expected, values):
    assert [read({"ciphertext": value}, "ciphertext") for value in values] == [expected] * len(values)


@pytest.mark.parametrize(("read", "values"), REFUSED)
def test_wrong_values_are_refused(read, values):
    for value in values:
        with pytest.raises(InvalidField, match=r"^ciphertext: "):
            read({"ciphertext": value}, "ciphertext")


async def test_fields_that_cannot_change_an_aes_key_are_accepted(tmp_path):
    async with frontend_node(tmp_path, (ANYTHING,)) as node:
        assert (await node.vault("transit/keys/k", key_size=64)).status_code == 400
        await node.transit("keys/k", key_size=32)
        made = (await node.vault("transit/encrypt/k", plaintext="aGk=", padding_scheme="oaep")).json()
        assert made["warnings"] == ["padding_scheme is ignored, because only RSA keys pad"]
        asked = {"ciphertext": made["data"]["ciphertext"], "padding_scheme": "oaep"}
        assert await node.transit("decrypt/k", **asked) == {"plaintext": "aGk="}
