"""Calls of CertificateService."""

from datetime import datetime
from typing import Any, TypeVar

from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from qkms.pki.hierarchy import parse_certificates
from qkms.v1 import certificate_pb2 as pb
from qkms_client.codec.decode import header
from qkms_client.codec.mapping import record
from qkms_client.consistency import Consistency
from qkms_client.errors import QkmsError, UpgradeRequired
from qkms_client.transport.call import Rules, call
from qkms_client.transport.flow import Flow
from qkms_client.types.certificates import CertificateSelector, KnownCertificate, Revocation, RevocationResult

Response = TypeVar("Response", bound=Message)


def encode_selector(selector: CertificateSelector) -> pb.CertificateSelector:
    """Raises ValueError for a time without a time zone, and for unreadable certificates."""
    return pb.CertificateSelector(
        serial=selector.serial,
        principal=selector.principal,
        issued_before=_encode_time("issued_before", selector.issued_before),
        issuer=selector.issuer,
        keep_known_before=_encode_time("keep_known_before", selector.keep_known_before),
        certificates=_strip_keys(selector.certificates),
    )


def revoke(rules: Rules, request: pb.RevokeCertificatesRequest, timeout: float | None) -> Flow[RevocationResult]:
    """RevokeCertificates."""
    response = yield from _call(rules, request, pb.RevokeCertificatesResponse, timeout)
    return record(RevocationResult, response, header=header(response.header))


def page_revocations(
    rules: Rules, request: pb.ListRevocationsRequest, consistency: Consistency | None, timeout: float | None
) -> Flow[tuple[list[Revocation], str]]:
    """One page of ListRevocations, and the token of the next."""
    response = yield from _call(rules, request, pb.ListRevocationsResponse, timeout, consistency=consistency)
    return [record(Revocation, each) for each in response.revocations], response.next_page_token


def page_certificates(
    rules: Rules, request: pb.ListCertificatesRequest, consistency: Consistency | None, timeout: float | None
) -> Flow[tuple[list[KnownCertificate], str]]:
    """One page of ListCertificates, and the token of the next."""
    response = yield from _call(rules, request, pb.ListCertificatesResponse, timeout, consistency=consistency)
    return [record(KnownCertificate, each) for each in response.certificates], response.next_page_token


def register(rules: Rules, certificate: bytes, timeout: float | None) -> Flow[KnownCertificate]:
    """RegisterCertificate."""
    request = pb.RegisterCertificateRequest(certificate=certificate)
    response = yield from _call(rules, request, pb.RegisterCertificateResponse, timeout)
    return record(KnownCertificate, response.certificate)


def _call(
    rules: Rules, request: Message, response: type[Response], timeout: float | None, **options: Any
) -> Flow[Response]:
    try:
        return (yield from call(rules, request, response, timeout=timeout, **options))
    except QkmsError as error:
        if "required_version" in error.metadata:
            raise UpgradeRequired(error.message) from error
        if error.reason != "UNIMPLEMENTED":
            raise
        raise UpgradeRequired(
            f"the cluster must be upgraded: {error.endpoint} runs a release without revocations"
        ) from error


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
