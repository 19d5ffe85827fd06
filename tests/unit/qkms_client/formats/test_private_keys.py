"""Private key files are converted to PKCS #8, or refused before anything is sent."""

import subprocess
from importlib.util import find_spec
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA44PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_private_key,
)
from cryptography.hazmat.primitives.serialization.ssh import MLDSA44Ed25519PrivateKey

from foreign_keys.private_key_files import KINDS, expected, openssl, private_key
from qkms.crypto import der
from qkms_client.errors import PrivateKeyInvalid
from qkms_client.formats.private_keys import NAMING, OPENING, TAKING_OUT, needs_passphrase, to_pkcs8

PASSPHRASE = b"correct horse"


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_every_format_of_openssl_is_read(kind: str) -> None:
    pem = private_key(kind)
    wanted = expected(pem)
    secret = ("-topk8", "-passout", f"pass:{PASSPHRASE.decode()}")
    for form in (
        pem,
        b"Bag Attributes\n" + pem,
        openssl("pkcs8", "-topk8", "-nocrypt", "-outform", "DER", data=pem),
    ):
        assert not needs_passphrase(form)
        assert to_pkcs8(form) == to_pkcs8(form, PASSPHRASE) == wanted
    for options in (secret, (*secret, "-outform", "DER"), (*secret, "-scrypt")):
        form = openssl("pkcs8", *options, data=pem)
        assert needs_passphrase(form)
        assert to_pkcs8(form, PASSPHRASE) == wanted
        for wrong in (None, b"", b"another"):
            with pytest.raises(PrivateKeyInvalid, match="passphrase") as refused:
                to_pkcs8(form, wrong)
            assert refused.value.__cause__ is None


def test_formats_older_than_pkcs8_are_read() -> None:
    for kind, command in (("rsa", "rsa"), ("p384", "ec")):
        pem = private_key(kind)
        forms = [openssl("pkey", "-traditional", data=pem), openssl(command, "-outform", "DER", data=pem)]
        encrypted = openssl(command, "-aes256", "-passout", "pass:old", *_traditional(command), data=pem)
        assert [to_pkcs8(form) for form in forms] == [expected(pem)] * 2
        assert needs_passphrase(encrypted)
        assert to_pkcs8(encrypted, b"old") == expected(pem)
    with_parameters = openssl("ecparam", "-name", "prime256v1", "-genkey")
    assert with_parameters.startswith(b"-----BEGIN EC PARAMETERS")
    assert to_pkcs8(with_parameters) == expected(with_parameters)


def _traditional(command: str) -> tuple[str, ...]:
    return ("-traditional",) if command == "rsa" else ()


def test_data_in_an_unknown_format_is_passed_to_the_node() -> None:
    for data in (b"", bytes(range(32)), b"\x30" * 32, b"\x30\x03\x02\x01\x00"):
        assert not needs_passphrase(data)
        assert to_pkcs8(data) == data


def test_pem_without_exactly_one_readable_private_key_is_refused() -> None:
    pem = private_key("ed25519")
    public = openssl("pkey", "-pubout", data=pem)
    damaged = pem.replace(b"MC4", b"M*4")
    dsa = b"-----BEGIN DSA PRIVATE KEY-----\nAAAA\n-----END DSA PRIVATE KEY-----\n"
    sec1 = b"-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n"
    for bad, reason in (
        (public, "0 private keys"),
        (pem + pem, "2 private keys"),
        (damaged, "not base64"),
        (dsa, "the cluster supports no algorithm of the PEM type DSA PRIVATE KEY"),
        (sec1, "damaged"),
    ):
        with pytest.raises(PrivateKeyInvalid, match=reason):
            to_pkcs8(bad)


def shell(folder: Path, command: str) -> None:
    subprocess.run(["bash", "-euo", "pipefail", "-c", command], cwd=folder, check=True, capture_output=True)


def refused(data: bytes, passphrase: bytes | None = None) -> str:
    with pytest.raises(PrivateKeyInvalid) as error:
        to_pkcs8(data, passphrase)
    return str(error.value)


@pytest.mark.parametrize("kind", ["ed25519", "ecdsa", "rsa"])
def test_keys_of_openssh_are_read(tmp_path: Path, kind: str) -> None:
    shell(tmp_path, f"ssh-keygen -q -t {kind} -N '' -f KEY")
    data = (tmp_path / "KEY").read_bytes()
    assert data.startswith(b"-----BEGIN OPENSSH")
    assert not needs_passphrase(data)
    public = load_der_private_key(to_pkcs8(data), None).public_key()
    spoken = public.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
    assert (tmp_path / "KEY.pub").read_bytes().startswith(spoken)
    damaged = data.replace(data[100:110], b"A" * 10)
    assert "damaged" in refused(damaged)


def test_a_key_of_openssh_with_a_passphrase_is_read_or_the_advice_helps(tmp_path: Path) -> None:
    shell(tmp_path, "ssh-keygen -q -t ed25519 -N secret -f KEY")
    data = (tmp_path / "KEY").read_bytes()
    if find_spec("bcrypt") is None:
        with pytest.raises(PrivateKeyInvalid, match="bcrypt") as error:
            needs_passphrase(data)
        assert OPENING in str(error.value)
    else:
        assert needs_passphrase(data)
        assert to_pkcs8(data, b"secret")
    shell(tmp_path, OPENING.replace("ssh-keygen", "ssh-keygen -P secret"))
    assert to_pkcs8((tmp_path / "COPY").read_bytes())


def test_unreadable_pkcs12_is_named_and_the_advice_helps(tmp_path: Path) -> None:
    (tmp_path / "pem").write_bytes(private_key("p384"))
    shell(tmp_path, "openssl pkcs12 -export -inkey pem -nocerts -passout pass:secret -out KEY")
    assert TAKING_OUT in refused((tmp_path / "KEY").read_bytes(), "wrong".encode("utf-16"))
    shell(tmp_path, f"{TAKING_OUT} -passin pass:secret -passout pass:another")
    assert to_pkcs8((tmp_path / "COPY").read_bytes(), b"another") == expected(private_key("p384"))


def test_a_key_with_explicit_curve_parameters_is_read_or_the_advice_helps(tmp_path: Path) -> None:
    making = "openssl ecparam -name prime256v1 -genkey -noout -param_enc explicit"
    shell(tmp_path, f"{making} -out PLAIN; {making} -conv_form compressed -out KEY; {NAMING}")
    assert to_pkcs8((tmp_path / "PLAIN").read_bytes())
    assert NAMING in refused((tmp_path / "KEY").read_bytes())
    assert to_pkcs8((tmp_path / "COPY").read_bytes())


def test_pkcs12_with_two_keys_is_refused() -> None:
    def typed(identifier, content):
        return der.tlv(der.SEQUENCE, bytes.fromhex(identifier) + der.tlv(0xA0, content))

    def data(content):
        return typed("06092a864886f70d010701", der.tlv(der.OCTET_STRING, der.tlv(der.SEQUENCE, content)))

    def build(count):
        return der.tlv(der.SEQUENCE, b"\2\1\3" + data(data(typed("060b2a864886f70d010c0a0101", key) * count)))

    key = expected(private_key("p384"))
    assert to_pkcs8(build(1)) == key
    with pytest.raises(PrivateKeyInvalid, match="has 2 private keys"):
        to_pkcs8(build(2))


def test_a_composite_key_of_openssh_is_refused_by_its_name() -> None:
    key = MLDSA44Ed25519PrivateKey(MLDSA44PrivateKey.generate(), Ed25519PrivateKey.generate())
    with pytest.raises(PrivateKeyInvalid, match="has the algorithm MLDSA44Ed25519, which the cluster lacks"):
        to_pkcs8(key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
