"""Calls of CertificateService."""

from datetime import datetime

from google.protobuf.timestamp_pb2 import Timestamp

from qkms.pki.hierarchy import parse_certificates
from qkms.v1 import certificate_pb2 as pb
from qkms_client.codec.decode import header
from qkms_client.codec.mapping import record
from qkms_client.codec.validation import refuse_empty
from qkms_client.consistency import Consistency
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types.certificates import CertificateSelector, KnownCertificate, Revocation, RevocationResult


def encode_selector(selector: CertificateSelector) -> pb.CertificateSelector:
    """Raises ValueError for a time without a time zone, and for unreadable certificates.

    Raises InvalidField for a field that was given an empty value.
    """
    refuse_empty("selector.serial", selector.serial)
    refuse_empty("selector.principal", selector.principal)
    refuse_empty("selector.issuer", selector.issuer)
    return pb.CertificateSelector(
        serial=selector.serial,
        principal=selector.principal,
        issued_before=_encode_time("issued_before", selector.issued_before),
        issuer=selector.issuer,
        keep_known_before=_encode_time("keep_known_before", selector.keep_known_before),
        certificates=_strip_keys(selector.certificates),
    )


def revoke(
    shared: SharedState, request: pb.RevokeCertificatesRequest, timeout: float | None
) -> Flow[RevocationResult]:
    """RevokeCertificates."""
    response = yield from call(shared, request, pb.RevokeCertificatesResponse, timeout=timeout)
    return record(RevocationResult, response, header=header(response.header))


def page_revocations(
    shared: SharedState, request: pb.ListRevocationsRequest, consistency: Consistency | None, timeout: float | None
) -> Flow[tuple[list[Revocation], str]]:
    """One page of ListRevocations, and the token of the next."""
    response = yield from call(
        shared, request, pb.ListRevocationsResponse, timeout=timeout, consistency=consistency
    )
    return [record(Revocation, each) for each in response.revocations], response.next_page_token


def page_certificates(
    shared: SharedState,
    request: pb.ListCertificatesRequest,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[tuple[list[KnownCertificate], str]]:
    """One page of ListCertificates, and the token of the next."""
    response = yield from call(
        shared, request, pb.ListCertificatesResponse, timeout=timeout, consistency=consistency
    )
    return [record(KnownCertificate, each) for each in response.certificates], response.next_page_token


def register(shared: SharedState, certificate: bytes, timeout: float | None) -> Flow[KnownCertificate]:
    """RegisterCertificate."""
    request = pb.RegisterCertificateRequest(certificate=certificate)
    response = yield from call(shared, request, pb.RegisterCertificateResponse, timeout=timeout)
    return record(KnownCertificate, response.certificate)


def _strip_keys(content: bytes) -> bytes:
    """Leaves only the certificates: their file may also hold a private key."""
    if not content:
        return b""
    try:
        found = parse_certificates(content)
    except ValueError:
        found = []
    if not found:
        raise ValueError("certificates must be certificates in PEM or DER")
    return b"".join(each.der for each in found)


def _encode_time(field: str, time: datetime | None) -> Timestamp | None:
    if time is None:
        return None
    if time.tzinfo is None:
        raise ValueError(f"{field} must have a time zone")
    message = Timestamp()
    message.FromDatetime(time)
    return message
