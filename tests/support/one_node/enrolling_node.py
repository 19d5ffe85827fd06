"""A node in this process that enrols new members, and the requests that they send."""

import asyncio
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from one_node.local_node import LocalNode, local_node
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import enrol_pb2, enrol_pb2_grpc
from qkms_client import AsyncClient, Invitation
from qkms_dev.cluster.ports import free_ports
from qkms_node.config.qkd import RootSection
from qkms_node.config.sections import AuditSection, CaSection, EnrolSection
from qkms_node.setup.join import JoinOptions, join
from qkms_node.setup.join_input import parse_token


@dataclass
class EnrollingCluster:
    """A node that can sign, its operator, and the data that a new node needs."""

    node: LocalNode
    operator: AsyncClient
    enrol: str
    folder: Path

    @property
    def fingerprint(self) -> str:
        ca = x509.load_pem_x509_certificate(self.node.authority.certificate_path.read_bytes())
        return ca.fingerprint(hashes.SHA256()).hex()

    async def invite(self, node_id: str, ttl: timedelta = timedelta(hours=1), **place: Any) -> Invitation:
        number = int(node_id.rpartition("-")[2])
        return await self.operator.add_member(
            node_id, f"127.0.0.{number}:9101", f"127.0.0.{number}:9201", token_ttl=ttl, **place
        )

    async def ask(self, request: enrol_pb2.EnrolRequest) -> enrol_pb2.EnrolResponse:
        """Opens a channel without a client certificate, like a new machine."""
        tls = grpc.ssl_channel_credentials(self.node.authority.certificate_path.read_bytes())
        async with grpc.aio.secure_channel(self.enrol, tls) as channel:
            return await enrol_pb2_grpc.EnrolServiceStub(channel).Enrol(request)

    async def join(self, fingerprint: str, token: str, **options: str) -> Path:
        """Does the same as `qkms-node join`; in a thread, because the node runs on this event loop."""
        chosen = JoinOptions(self.folder / "new", **options)
        return (await asyncio.to_thread(join, token, self.enrol, fingerprint, chosen)).config


@pytest.fixture
async def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[EnrollingCluster]:
    authority = DevelopmentPki(tmp_path / "pki")
    (tmp_path / "pass").touch(mode=0o600)
    (tmp_path / "pass").write_bytes(b"pass")
    authority.authority.save_key(tmp_path / "ca.key", b"pass")
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    sections = {
        "ca": CaSection(key_file=tmp_path / "ca.key", passphrase_file=tmp_path / "pass"),
        "root": RootSection(policy=getattr(request, "param", "pqc_only")),
        "enrol": EnrolSection(listen=listen),
        "audit": AuditSection(rotate_bytes=8192, archive_dir=tmp_path / "archive"),
    }
    async with (
        local_node(tmp_path, **sections) as node,
        AsyncClient(node.profile(Identity("operator", "admin"))) as operator,
    ):
        yield EnrollingCluster(node, operator, listen, tmp_path)


def asking(invitation: Invitation, csr: bytes, **changes: Any) -> enrol_pb2.EnrolRequest:
    node_id, token = parse_token(invitation.token)
    fields = {"request_id": str(uuid.uuid4()), "node_id": node_id, "token": token, "csr": csr} | changes
    return enrol_pb2.EnrolRequest(**fields)
