"""The principal is the only SPIFFE URI of a certificate, or else its common name if that is not a SPIFFE id."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from one_node.local_node import local_node
from qkms.pki.leaf import build_name
from qkms.v1 import cluster_pb2
from qkms.v1.cluster_pb2_grpc import ClusterServiceStub
from qkms_node.access.identity import principal
from qkms_node.errors import QkmsError

pytestmark = pytest.mark.node

ADMIN = "spiffe://qkms.dev/operator/admin"


def context(*uris: str, common_name: str = "") -> dict[str, list[bytes]]:
    names = [uri.encode() for uri in uris]
    return {
        "peer_uri": names,
        "x509_subject_alternative_name": [b"localhost", *names],
        "x509_common_name": [common_name.encode()] if common_name else [],
    }


@pytest.mark.parametrize(
    ("certificate", "expected"),
    [
        (context("spiffe://a/b", common_name="cn"), "spiffe://a/b"),
        (context("https://a.example", "spiffe://a/b"), "spiffe://a/b"),
        (context("https://a.example", common_name="cn"), "cn"),
        (context(common_name="cn"), "cn"),
    ],
)
def test_the_principal_is_the_spiffe_uri_else_the_common_name(
    certificate: dict[str, list[bytes]], expected: str
) -> None:
    assert principal(certificate) == expected


@pytest.mark.parametrize(
    ("certificate", "problem"),
    [
        ({}, "names no principal"),
        (context(), "names no principal"),
        (context("spiffe://a/b", "spiffe://a/c"), "names 2 SPIFFE ids, spiffe://a/b, spiffe://a/c"),
        (context(common_name=ADMIN), "must be a URI"),
        (context(common_name=ADMIN.upper()), "must be a URI"),
        ({"x509_subject_alternative_name": [ADMIN.encode()]}, "names no principal"),
    ],
)
def test_a_certificate_that_does_not_name_one_principal_is_refused(
    certificate: dict[str, list[bytes]], problem: str
) -> None:
    with pytest.raises(QkmsError, match=problem):
        principal(certificate)


async def test_a_common_name_or_a_host_name_cannot_claim_a_principal_at_a_node(tmp_path: Path) -> None:
    async with local_node(tmp_path) as node:
        ca = node.authority
        key = ec.generate_private_key(ec.SECP256R1())
        now = datetime.now(UTC)
        claims = [x509.DNSName(ADMIN)]
        leaf = ca.authority.sign_for_period(
            key.public_key(), build_name(ADMIN), claims, now, now + timedelta(hours=1)
        )
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        shown = grpc.ssl_channel_credentials(
            ca.certificate_path.read_bytes(), pem, leaf.public_bytes(Encoding.PEM)
        )
        async with grpc.aio.secure_channel(node.address, shown) as channel:
            stub: Any = ClusterServiceStub(channel)
            with pytest.raises(grpc.aio.AioRpcError, match="SPIFFE id as its common name") as caught:
                await stub.GetStatus(cluster_pb2.GetStatusRequest())
            assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED
