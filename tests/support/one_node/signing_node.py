"""A node in this process that signs certificates, and clients whose certificates it issues and renews."""

import asyncio
from dataclasses import replace

import pytest

from one_node.local_node import ALICE, local_node
from qkms.pki.authority import Subject
from qkms.pki.development import DevelopmentPki
from qkms.pki.identifiers import read_identifiers, split_certificates
from qkms_client import AsyncClient, errors
from qkms_client.transport.identity import renewal
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import CaSection
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version


@pytest.fixture
async def node(tmp_path, request):
    """A node that can sign. ALICE is its administrator, and `node.admin` her client."""
    (tmp_path / "pass").touch(mode=0o600)
    (tmp_path / "pass").write_bytes(b"pass")
    DevelopmentPki(tmp_path / "pki").authority.save_key(tmp_path / "ca.key", b"pass")
    ca = CaSection(key_file=tmp_path / "ca.key", passphrase_file=tmp_path / "pass")
    async with (
        local_node(tmp_path, admin=(ALICE.uri,), ca=ca, limits=getattr(request, "param", None)) as started,
        AsyncClient(started.profile()) as started.admin,
    ):
        await started.node.wait_root()
        assert await started.node.base.store.wait_for(lambda s: cluster_version(s) >= RECOVERY, patient(5))
        yield started


def issue(node, identity, folder):
    """A profile with a new certificate, as `qkms cert issue` makes it."""
    folder.mkdir()
    pair = node.authority.authority.issue(Subject(identity.uri, identity.common_name))
    for name, content in zip(("own.pem", "own.key"), pair, strict=True):
        (folder / name).touch(mode=0o600)
        (folder / name).write_bytes(content)
    return replace(node.profile(identity), certificate=folder / "own.pem", private_key=folder / "own.key")


def identify(path):
    return read_identifiers(split_certificates(path.read_bytes())[0])


async def is_served(profile):
    async with AsyncClient(profile) as client:
        try:
            await client.random_bytes(1)
        except errors.PermissionDenied as error:
            assert "was revoked" in str(error)  # noqa: PT017
            return False
    return True


async def renew(profile):
    assert await asyncio.to_thread(renewal.renew, profile, only_if_needed=False)
