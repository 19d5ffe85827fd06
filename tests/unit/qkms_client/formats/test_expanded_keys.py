"""OpenSSL writes post-quantum keys with both seed and expanded key. The errors name a conversion that works."""

import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import load_der_private_key

from other_servers.other_programs import modern_openssl
from qkms.crypto.unreadable import explain_expanded_key
from qkms.pki.authority import AuthorityUnusable, read_key
from qkms_client.errors import PrivateKeyInvalid
from qkms_client.formats.private_keys import to_pkcs8


def read_ca_key(name):
    return read_key(Path(name), Path("passphrase"))


def read_import(name):
    return to_pkcs8(Path(name).read_bytes(), Path("passphrase").read_bytes())


@pytest.mark.parametrize(
    ("algorithm", "read"), [("ML-DSA-65", read_ca_key), ("ML-DSA-44", read_import), ("ML-KEM-768", read_import)]
)
def test_the_right_passphrase_is_not_blamed(tmp_path, monkeypatch, algorithm, read):
    def openssl(arguments):
        subprocess.run([modern_openssl(), *arguments.split()], check=True)

    monkeypatch.chdir(tmp_path)
    openssl(f"genpkey -algorithm {algorithm} -aes256 -pass pass:right -out OLD")
    Path("passphrase").touch(0o600)
    Path("passphrase").write_text("wrong\n")
    with pytest.raises((AuthorityUnusable, PrivateKeyInvalid), match="passphrase"):
        read("OLD")
    Path("passphrase").write_text("right\n")
    with pytest.raises((AuthorityUnusable, PrivateKeyInvalid), match="expanded key") as caught:
        read("OLD")
    assert "passphrase" not in str(caught.value)
    openssl(str(caught.value).partition(": openssl ")[2] + " -passin pass:right -passout pass:right")
    assert b"ENCRYPTED" in Path("NEW").read_bytes()
    assert read("NEW")


@pytest.mark.parametrize("noise", [b"\x70\1\0", b"\xb0\1\0", b"\xf0\1\0"])
def test_the_noise_of_a_wrong_passphrase_is_not_taken_for_an_expanded_key(noise):
    with pytest.raises(ValueError, match="unexpected tag") as caught:
        load_der_private_key(noise, None)
    assert not explain_expanded_key(caught.value, is_encrypted=True)
