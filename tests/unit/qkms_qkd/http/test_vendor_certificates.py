"""A KME with a vendor's certificate is identified by any name in it, and by nothing else."""

import hashlib
import re
import ssl
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15

from kmes.purchased_kme import link_to, listening
from kmes.vendor_pki import Pair, Vendor
from qkms_qkd.errors import LinkError
from qkms_qkd.http.identity import normal_identity
from qkms_qkd.http.tls import TlsFilesError

HOST = x509.IPAddress(ip_address("127.0.0.1"))
NAMES = (
    x509.DNSName("KMS-A.example"),
    x509.DNSName("*.kms.example"),
    x509.UniformResourceIdentifier("urn:uuid:0e7a1b9c-5d24-4a8f-9c6e-1f2a3b4c5d6e"),
    x509.IPAddress(ip_address("192.0.2.7")),
    x509.IPAddress(ip_address("2001:db8::7")),
)


@pytest.fixture(scope="module")
def vendor(tmp_path_factory: pytest.TempPathFactory) -> Vendor:
    return Vendor(tmp_path_factory.mktemp("vendor"))


@pytest.fixture(scope="module")
def sae(vendor: Vendor) -> Pair:
    return vendor.issue("SAE 1")


@pytest.fixture(scope="module")
def device(vendor: Vendor) -> Pair:
    """A certificate with every kind of name, but not the address that the client connects to."""
    return vendor.issue("KMS A", *NAMES)


async def refusal(port: int, ca: Path, sae: Pair, identity: str | None = None, **options: bool) -> str:
    link = link_to(port, ca, sae, identity, **options)
    with pytest.raises(LinkError) as caught:
        await link.status()
    await link.close()
    assert caught.value.code == "KME_UNAUTHORIZED"
    return caught.value.message


IDENTITIES: list[Callable[[Pair], str]] = [
    lambda _: "dns:kms-a.EXAMPLE",
    lambda _: "dns:*.kms.example",
    lambda _: "urn:uuid:0e7a1b9c-5d24-4a8f-9c6e-1f2a3b4c5d6e",
    lambda _: "ip:192.0.2.7",
    lambda _: "ip:2001:DB8:0::7",
    lambda _: "cn:KMS A",
    lambda device: f"sha256:{device.fingerprint}",
    lambda device: f"sha256:{device.fingerprint.replace(':', '').lower()}",
]


@pytest.mark.parametrize("identity", IDENTITIES)
async def test_every_kind_of_identity_is_accepted(
    vendor: Vendor, sae: Pair, device: Pair, identity: Callable[[Pair], str]
) -> None:
    async with listening(vendor, device) as port:
        link = link_to(port, vendor.ca, sae, identity(device))
        assert (await link.status()).stored_key_count == 5
        await link.close()


@pytest.mark.parametrize(
    "identity",
    ["dns:kms-b.example", "dns:one.kms.example", "cn:KMS", "cn:kms-a.example", "ip:192.0.2.8", "urn:uuid"],
)
async def test_a_wrong_identity_is_refused_and_the_right_ones_are_listed(
    vendor: Vendor, sae: Pair, device: Pair, identity: str
) -> None:
    async with listening(vendor, device) as port:
        told = await refusal(port, vendor.ca, sae, identity)
    assert f"not for {identity}" in told
    assert "dns:kms-a.example" in told


async def test_a_pinned_certificate_excludes_its_successor(vendor: Vendor, sae: Pair, device: Pair) -> None:
    async with listening(vendor, vendor.issue("KMS A", *NAMES)) as port:
        assert "not for sha256:" in await refusal(port, vendor.ca, sae, f"sha256:{device.fingerprint}")


@pytest.mark.usefixtures("time_to_refuse")
async def test_without_an_identity_the_host_is_checked_and_the_error_helps(
    vendor: Vendor, sae: Pair, device: Pair
) -> None:
    async with listening(vendor, vendor.issue("KMS C", HOST)) as port:
        link = link_to(port, vendor.ca, sae)
        await link.status()
        await link.close()
    async with listening(vendor, device) as port:
        told = await refusal(port, vendor.ca, sae)
    assert "cn:KMS A" in told
    assert "not for ip:127.0.0.1; if this is the right KME, set kme_identity" in told
    assert 'kme_identity = "cn:NAME"' in told


async def test_the_kmes_own_certificate_can_replace_the_ca(vendor: Vendor, sae: Pair, device: Pair) -> None:
    async with listening(vendor, device) as port:
        link = link_to(port, device.certificate, sae, "cn:KMS A")
        await link.status()
        await link.close()
    async with listening(vendor, vendor.issue("KMS A")) as port:
        assert "certificate" in await refusal(port, device.certificate, sae, "cn:KMS A")


def test_an_encrypted_private_key_is_an_error_without_a_prompt(vendor: Vendor) -> None:
    sae = vendor.issue("SAE 2")
    key = serialization.load_pem_private_key(sae.private_key.read_bytes(), None)
    locked = serialization.BestAvailableEncryption(b"open sesame")
    sae.private_key.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked)
    )
    with pytest.raises(TlsFilesError, match=rf"{sae.serial}\.key.*encrypted"):
        link_to(1, vendor.ca, sae)


@pytest.mark.parametrize("text", ["KMS A", "dns:", "cn:", "ip:kms-a", "sha256:12", "", ":", "a b:c"])
def test_invalid_identities_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        normal_identity(text)


OLD = {"AES256-SHA": "AES256-SHA", "AES128-GCM-SHA256": "AES128-GCM-SHA256", "ECDHE-RSA-AES128-SHA": "SHA"}


@pytest.mark.usefixtures("time_to_refuse")
@pytest.mark.parametrize("cipher", OLD)
async def test_old_ciphers_are_reported_and_not_mistaken_for_a_wrong_certificate(
    vendor: Vendor, sae: Pair, cipher: str
) -> None:
    async with listening(vendor, vendor.issue("KMS O", HOST), ciphers=f"{cipher}:@SECLEVEL=0") as port:
        told = await refusal(port, vendor.ca, sae)
        assert f"TLSv1.2 with {cipher}" in told
        assert "old_ciphers" in told
        assert "certificate" not in told
        link = link_to(port, vendor.ca, sae, old_ciphers=True)
        assert (await link.status()).stored_key_count == 5
        await link.close()


@pytest.mark.usefixtures("time_to_refuse")
async def test_a_refused_certificate_is_not_mistaken_for_old_ciphers(
    vendor: Vendor, device: Pair, tmp_path: Path
) -> None:
    stranger = Vendor(tmp_path).issue("SAE 1")
    for ciphers in ("", "ECDHE+AESGCM"):
        async with listening(vendor, device, ciphers=ciphers) as port:
            told = await refusal(port, vendor.ca, stranger, "cn:KMS A")
        assert "check the CA and certificates" in told


async def test_a_short_key_is_reported_and_can_be_allowed(vendor: Vendor, sae: Pair) -> None:
    async with listening(vendor, vendor.issue("KMS S", HOST, bits=1024), ciphers="DEFAULT:@SECLEVEL=0") as port:
        told = await refusal(port, vendor.ca, sae)
        assert "2048 bits or more, or set old_ciphers" in told
        link = link_to(port, vendor.ca, sae, old_ciphers=True)
        assert (await link.status()).stored_key_count == 5
        await link.close()


async def test_a_ca_that_did_not_issue_the_certificate(
    vendor: Vendor, device: Pair, sae: Pair, tmp_path: Path
) -> None:
    async with listening(vendor, device) as port:
        told = await refusal(port, Vendor(tmp_path, "Another").ca, sae, "cn:KMS A")
    assert re.search("local issuer certificate|self-signed certificate in certificate chain", told)


async def test_require_hybrid_refuses_a_classical_kme_and_says_so(vendor, sae):
    async with listening(vendor, vendor.issue("KMS C", HOST), ciphers="ECDHE+AESGCM") as port:
        assert "does not support X25519MLKEM768" in await refusal(port, vendor.ca, sae, require_hybrid=True)


async def test_certificate_that_only_openssl_can_read_is_accepted(vendor, sae):
    device = vendor.issue("KMS_7")
    signed = device.content.tbs_certificate_bytes
    sloppy = signed.replace(b"\x0c\x05KMS_7", b"\x13\x05KMS_7")  # an underscore in a PrintableString
    der = device.content.public_bytes(serialization.Encoding.DER).replace(signed, sloppy)
    der = der.replace(device.content.signature, vendor._key.sign(sloppy, PKCS1v15(), hashes.SHA256()))
    with pytest.raises(ValueError, match="error parsing"):
        x509.load_der_x509_certificate(der).subject.rfc4514_string()
    device.certificate.write_text(ssl.DER_cert_to_PEM_cert(der))
    async with listening(vendor, device) as port:
        for identity in ("cn:KMS_7", f"sha256:{hashlib.sha256(der).hexdigest()}"):
            link = link_to(port, vendor.ca, sae, identity)
            assert (await link.status()).stored_key_count == 5
            await link.close()
