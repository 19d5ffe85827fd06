"""Nodes join and renew under an intermediate that `ca.pem` does not list."""

from datetime import UTC, datetime, timedelta

import pytest

from basics.eventually import eventually
from basics.grpc_errors import refusal
from one_node.enrolling_node import asking
from one_node.enrolling_node import cluster as cluster
from qkms.pki.authority import read_certificates
from qkms.pki.development import Identity
from qkms.pki.intermediates import CaFiles, write_intermediate
from qkms_node.pki import tls_files
from qkms_node.pki.csr import make_csr

pytestmark = pytest.mark.node


@pytest.fixture
def intermediate(cluster):
    return replace_intermediate(cluster)


def replace_intermediate(cluster):
    files = CaFiles.beside(cluster.node.config.tls.private_key)
    return write_intermediate(cluster.node.authority.authority, "node-1", files)


async def test_a_node_joins_at_a_node_that_has_renewed(cluster, intermediate):
    paths = cluster.node.config.tls
    now = datetime.now(UTC)
    day = timedelta(days=1)
    cluster.node.authority.issue(Identity("node", "node-1"), not_before=now - 80 * day, not_after=now + day)

    async def has_renewed():
        return read_certificates(paths.certificate)[1:] == [intermediate]

    await eventually(has_renewed)
    assert not tls_files.needs_new_ca(paths)

    invitation = await cluster.invite("node-4")
    config = await cluster.join(cluster.fingerprint, invitation.token)
    assert read_certificates(config.with_name("node.pem"))[1:] == [intermediate]
    assert len(read_certificates(config.with_name("ca.pem"))) == 1


async def test_a_retry_gets_the_chain_too(cluster, intermediate):
    invitation = await cluster.invite("node-4")
    (_, csr) = make_csr("qkms.dev", "node-4")
    _, info, text = await refusal(cluster.ask(asking(invitation, csr)))
    assert info.reason == "CA_UNAVAILABLE"
    assert "cannot store the chain" in text

    request = asking(invitation, csr, accepts_chain=True)
    first = await cluster.ask(request)
    again = await cluster.ask(request)
    assert again.replayed
    assert (again.certificate, again.chain) == (first.certificate, first.chain)
    assert len(first.chain) == 1

    replace_intermediate(cluster)
    _, info, _ = await refusal(cluster.ask(request))
    assert info.reason == "CA_UNAVAILABLE"
