"""Serial numbers carry a lineage, and agree with OpenSSL's spelling."""

import subprocess
import time
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kmes.vendor_pki import Vendor
from qkms.pki.identifiers import generate_renewal_serial, generate_serial, read_identifiers, split_certificates
from qkms.serials import format_serial, parse_decimal_serial, parse_serial, read_first_issue_ms, read_lineage

FROM_OTHER_TOOLS = ["2587 (0xa1b)", "serial=-0A1B", "0a-1b", "\u200e00 0a 1b"]


@pytest.mark.parametrize("text", ["0a1b", "A1B", "0x0A1B", "00:0a:1b", "serial=0A1B\n", *FROM_OTHER_TOOLS])
def test_spellings_of_a_serial_are_equal(text):
    assert parse_serial(text) == "0A1B"


@pytest.mark.parametrize("text", ["", "xyz", "-1", "1_0", "a" * 81])
def test_other_text_is_no_serial(text):
    with pytest.raises(ValueError, match="hexadecimal"):
        parse_serial(text)


@pytest.mark.parametrize(
    ("text", "other"), [("2587", "0A1B"), ("0x2587", ""), ("0587", ""), ("25:87", ""), ("7", "")]
)
def test_only_a_bare_number_may_be_decimal(text, other):
    assert parse_decimal_serial(text) == other


def test_new_serial_fits_and_tells_its_time():
    one, other = generate_serial(1_234), generate_serial(1_234)
    assert one.bit_length() == 159
    assert read_first_issue_ms(format_serial(one), 0) == 1_234
    assert read_lineage(format_serial(one)) != read_lineage(format_serial(other))


def test_renewal_continues_the_lineage_of_a_foreign_certificate(tmp_path):
    old = Vendor(tmp_path).issue("device").content
    known = read_identifiers(old.public_bytes(Encoding.DER))
    renewed = format_serial(generate_renewal_serial(old))
    assert renewed != known.serial
    assert read_lineage(renewed) == read_lineage(known.serial)
    assert read_first_issue_ms(renewed, 0) == known.first_issue_ms == old.not_valid_before_utc.timestamp() * 1000


def test_renewal_does_not_keep_a_first_issue_in_the_future():
    forged = SimpleNamespace(serial_number=generate_serial(2**47), not_valid_before_utc=datetime.now(UTC))
    assert read_first_issue_ms(format_serial(generate_renewal_serial(forged)), 0) <= time.time() * 1000


def test_identifiers_agree_with_openssl(tmp_path):
    ca = Vendor(tmp_path).ca
    script = (
        f"openssl x509 -in {ca} -noout -serial; "
        f"openssl x509 -in {ca} -noout -pubkey | openssl pkey -pubin -outform der | openssl sha256 -r"
    )
    serial, key_hash, _ = subprocess.run(
        ["sh", "-c", script], capture_output=True, text=True, check=True
    ).stdout.split()
    [der] = split_certificates(ca.read_bytes())
    assert x509.load_der_x509_certificate(der).serial_number == int(read_identifiers(der).serial, 16)
    assert (serial, key_hash) == (f"serial={read_identifiers(der).serial}", read_identifiers(der).key_hash)
