"""A KME's CA may be in DER. Whatever else a file holds is left to the TLS loader, which reports it."""

import random
import ssl

import pytest

from qkms.fs.pem import read_pem
from qkms.pki.development import DevelopmentPki
from qkms_qkd.http.tls import read_ca


@pytest.mark.filterwarnings("ignore::cryptography.utils.CryptographyDeprecationWarning")
def test_der_is_converted_and_damaged_der_raises_nothing(tmp_path):
    pem = DevelopmentPki(tmp_path / "pki").certificate_path
    file = tmp_path / "ca.der"
    der = ssl.PEM_cert_to_DER_cert(pem.read_text())
    rng = random.Random(0)
    file.write_bytes(der)
    assert (read_pem(read_ca(file)), read_ca(pem)) == (pem.read_bytes(), pem)
    for place in range(len(der)):
        file.write_bytes(der[:place])
        assert read_ca(file) == file
        file.write_bytes(der[:place] + rng.randbytes(1) + der[place + 1 :])
        assert read_ca(file) == file or b"BEGIN CERTIFICATE" in read_pem(read_ca(file))
