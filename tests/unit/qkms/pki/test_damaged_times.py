"""OpenSSL loads a certificate whose times are damaged, and fails only when they are read."""

import re
import ssl

import pytest

from qkms.pki.authority import Authority
from qkms.pki.identifiers import read_identifiers
from qkms.pki.revocation_files import FileRefused, select_ca, select_leaf


@pytest.mark.parametrize(
    ("read", "refusal"), [(read_identifiers, ValueError), (select_ca, FileRefused), (select_leaf, FileRefused)]
)
def test_damaged_start_of_validity_is_refused(read, refusal):
    der = ssl.PEM_cert_to_DER_cert(Authority.generate("a CA").certificate_pem.decode())
    damaged = re.sub(rb"\x17\x0d\d{12}Z", b"\x17\x0d26x228092656Z", der, count=1)
    with pytest.raises(refusal, match=r"cannot be read|damaged"):
        read(damaged)
