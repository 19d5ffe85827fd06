"""A removed id joins again although the ledger's time, and so the revocation of its certificates, is ahead."""

import ssl
from functools import partial
from uuid import uuid4

import pytest

from qkms.pki.development import Material
from qkms_chaos.simulation.cluster import cluster
from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.pki import open_pki
from qkms_node.ledger.commands import Request
from qkms_node.pki.csr import make_csr
from qkms_node.service.enrolment.issuing import Application
from qkms_node.setup.join import parse_token
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.joining import remove
from simulations.proposals import call_replica

pytestmark = [pytest.mark.node, pytest.mark.slow]

AHEAD_S = 42


async def invite_again(sim):
    """Removes a follower while the leader's clock is ahead. Returns its id and a new token."""
    name = list_followers(sim)[0]
    machine = sim.leader.machine
    machine.clock_error_s = AHEAD_S
    await remove(sim, name)
    machine.clock_error_s = 0
    sim.hosts[name].config = None
    sim.hosts[name].replace_disk()
    member = get_member(name)
    invitation = await sim.operator.add_member(name, member.raft_address, member.rpc_address)
    return name, invitation.token


async def enrol(host, token, files, _):
    name, secret = parse_token(token)
    key, csr = make_csr(host.config.tls.trust_domain, name)
    request = Request(str(uuid4()), b"", name)
    application = Application(request.request_id, name, secret, csr, accepts_chain=True)
    issued, _ = await host.node._background.enrolment.enrol(request, application, forward=False)
    files.certificate.write_text(ssl.DER_cert_to_PEM_cert(issued.certificate))
    files.private_key.write_bytes(key)


async def require_joining(sim, name):
    sim.install(name, sim.truth.members, joining=True)
    await wait_for_root(sim)
    await sim.operator.promote_member(name)


@simulated(policy="pqc_only", logins=True)
async def test_with_the_certificate_of_an_enrolment(sim, monkeypatch, tmp_path):
    name, token = await invite_again(sim)
    files = Material(open_pki().certificate_path, tmp_path / "node.pem", tmp_path / "node.key")
    assert await call_replica(sim.leader, partial(enrol, sim.leader, token, files)) == "OK"
    monkeypatch.setattr(cluster, "issue_new", lambda *_: files)
    await require_joining(sim, name)


@simulated(policy="pqc_only")
async def test_with_the_certificate_that_the_simulation_issues_in_its_place(sim):
    name, _ = await invite_again(sim)
    await require_joining(sim, name)
