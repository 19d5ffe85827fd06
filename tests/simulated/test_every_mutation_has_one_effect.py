"""A retried request has one effect and one response, for every mutating method in the services' descriptors.

The requests are retried at both listeners of every node, after the leader was killed, after all nodes were
killed, and at a node that was rebuilt from a snapshot. The test fails if a new mutating method is not sent here.
"""

import asyncio
from hashlib import sha256
from itertools import product
from uuid import uuid4

import pytest
from msgspec.structs import replace

from protocols.frontend_rows import ISSUER_SETTINGS
from protocols.vault_backups import make_backup
from qkms.crypto.kem import HybridPrivateKey
from qkms.crypto.wrapping import Method, wrap
from qkms.pki.development import Identity
from qkms.vault_backup import decode_backup
from qkms_chaos.simulation.cluster.checks.effects import CHANGE_AT_CRYPTO_PORT
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.pki import open_pki
from qkms_client import PendingSession
from qkms_client.flows.sessions.relayed import answer_message, offer_message
from qkms_node.config.sections import AccessSection, CaSection, Rule
from qkms_node.pki.csr import make_csr
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.outages import killed, wait_for_rest
from simulations.single_attempts import METHODS, call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

# RecoverVersions reads a backup in the memory of one node, so test_restore_commands retries it there.
# StagePartnerVersion needs the KME of a partner, which test_partners has.
MUTATIONS = {
    method.name: name
    for name, method in METHODS.items()
    if "request_id" in method.input_type.fields_by_name
    and method.name not in ("RecoverVersions", "StagePartnerVersion")
}
LISTENERS = ("rpc", "crypto")
PAYMENTS, LEDGER = Identity("service", "payments"), Identity("service", "ledger")


def configure(config):
    """Allows every call, and gives the node the key of the CA."""
    etc = config.tls.ca.parent
    ca = CaSection(key_file=etc / "ca.key", passphrase_file=etc / "ca.passphrase")
    ca.passphrase_file.write_bytes(b"passphrase")
    open_pki().authority.save_key(ca.key_file, b"passphrase")
    return replace(
        config, ca=ca, access=AccessSection(rules=(Rule(principals=("*",), actions=("*",), keys=("*",)),))
    )


class Requests:
    """Sends mutations, and remembers each with its response."""

    def __init__(self, sim, listener):
        self.listener = listener
        self.sim = sim
        self.sent = []

    async def send(self, method, caller=OPERATOR, /, **fields):
        fields["request_id"] = str(uuid4())
        response = await call_node(
            self.sim.leader.name, MUTATIONS[method], caller, listener=self.listener, **fields
        )
        assert not response.replayed, method
        response.ClearField("header")
        self.sent.append((method, caller, fields, response))
        return response

    async def retry_all(self, node):
        for listener, (method, caller, fields, first) in product(LISTENERS, self.sent):
            response = await call_node(node, MUTATIONS[method], caller, listener=listener, **fields)
            assert response.replayed, method
            response.ClearField("header")
            response.ClearField("replayed")
            if method == "RevokeCertificates":
                response.impact.CopyFrom(first.impact)  # assessed again
            if method == "Enrol":
                response.inherited_config = first.inherited_config  # that of the node that is asked
            assert response == first, method


async def change_keys(send):
    key = "keys/data"
    first = "keys/data/versions/1"
    await send("CreateKey", key_id="data", algorithm="AES_256_GCM", labels={"team": "a"}, max_staleness={})
    await send("RotateKey", name=key, expected_primary_version=1)
    for method in ("DisableVersion", "EnableVersion", "DestroyVersion", "RestoreVersion"):
        await send(method, name=first)
    await send("CompromiseVersion", name=first, reason="lost")
    await send("UpdateKey", key={"name": key, "labels": {"team": "b"}}, update_mask={"paths": ["labels"]})
    await send("DisableKey", name=key)
    await send("EnableKey", name=key)

    staged = (await send("StageVersion", name=key)).version.name
    await send("ValidateVersion", name=staged)
    await send("ActivateVersion", name=staged, expected_primary_version=2)

    method = Method.MLKEM768_AES_KWP
    parameters = (await send("GetImportParameters", name=key, method=int(method))).parameters
    wrapped = wrap(method, parameters.public_key, bytes(range(32)), parameters.name)
    imported = await send("ImportVersion", name=parameters.name, wrapped_material=wrapped)
    await send("AbortVersion", name=imported.version.name, reason="a drill")

    public = (
        await call_node(send.__self__.sim.leader.name, "KeyService/GetWrappingKey", OPERATOR, name=key)
    ).public_key
    bundle = decode_backup(make_backup()).SerializeToString()
    await send("ImportKey", key_id="moved", wrapped_bundle=wrap(method, public, bundle, "keys/moved"))

    await send("CreateKey", key_id="tokens", algorithm="ED25519", lead_time={"seconds": 86_400})
    await send("BeginRotation", name="keys/tokens")

    await send("CreateKey", key_id="empty", algorithm="AES_256_GCM", skip_initial_version=True)
    await send("EraseKey", name="keys/empty")
    await send("RestoreKey", name="keys/empty")
    await send("DeleteKey", name="keys/empty")


async def change_permissions(send):
    rules = [{"effect": "ALLOW", "actions": ["crypto.*"], "keys": ["*"]}]
    policy = "policies/use"
    await send("CreatePolicy", policy_id="use", rules=rules)
    await send("UpdatePolicy", name=policy, rules=rules, description="changed")
    await send("CreateRole", role_id="users", principals=["nobody"], policies=[policy])
    await send("UpdateRole", name="roles/users", principals=["none"], policies=[policy])
    await send("DeleteRole", name="roles/users")
    await send("DeletePolicy", name=policy)

    await send("CreateTenant", tenant_id="acme", max_keys=1)
    await send("UpdateTenant", name="tenants/acme", max_versions=5)
    await send("DeleteTenant", name="tenants/acme")

    await send("CreateIssuer", issuer_id="ci", settings=ISSUER_SETTINGS)
    await send("UpdateIssuer", name="issuers/ci", revoke_logins=True)
    await send("DeleteIssuer", name="issuers/ci")

    grant = str(uuid4())
    hour = {"seconds": 3_600}
    await send(
        "CreateGrant", grant_id=grant, grantee=PAYMENTS.uri, actions=["keys.get"], keys=["keys/data"], ttl=hour
    )
    await send("RevokeGrant", name=f"grants/{grant}")

    created = await send("CreateToken", token_hash=sha256(b"token").digest(), principal=PAYMENTS.uri, ttl=hour)
    await send("RenewToken", name=created.token.name, ttl={"seconds": 7_200})
    await send("RevokeToken", name=created.token.name)
    await send("RevokeCertificates", selector={"principal": "somebody"})


async def run_session(send):
    pending = PendingSession()
    name = f"sessions/{pending.session_id}"
    offer = pending.initiator().offer
    answer = PendingSession(pending.session_id).responder(offer).answer
    await send(
        "OpenSession",
        PAYMENTS,
        session_id=pending.session_id,
        responder=LEDGER.uri,
        suite="MLKEM768_X25519_SHA256",
        offer=offer_message(offer),
    )
    await send("JoinSession", LEDGER, name=name, answer=answer_message(answer))
    await send("ConfirmSession", LEDGER, name=name, tag=bytes(32))
    await send("CloseSession", PAYMENTS, name=name)


async def change_cluster(send, sim):
    await send("AnchorAudit", node_id=sim.leader.name)
    public = HybridPrivateKey.generate().public
    public_key = {"mlkem": public.mlkem, "x25519": public.x25519}
    await send(
        "SetRecovery",
        recovery={"set_id": "00112233445566aa", "threshold": 2, "share_count": 3, "public_key": public_key},
    )
    await send("RotateRoot", expected_epoch=1)
    await wait_for_root(sim, 2)

    for new in map(get_member, ("node-4", "node-5")):
        token = sha256(new.id.encode()).digest()
        addresses = {"raft_address": new.raft_address, "rpc_address": new.rpc_address}
        await send("AddMember", node_id=new.id, token_hash=sha256(token).digest(), **addresses)
    await send("RemoveMember", node_id="node-4")
    await send("PromoteMember", node_id="node-2")
    # Its response lists the current members, so they must not change afterwards.
    await send("Enrol", node_id="node-5", token=token, csr=make_csr("qkms.dev", "node-5")[1])
    revision = (await sim.operator.get_topology()).revision
    await send("SetTopology", expected_revision=revision, declared={"sites": [{"id": "spare"}]})
    await send("TransferLeadership", target=list_followers(sim)[0])


@pytest.mark.parametrize("listener", LISTENERS)
@simulated(policy="pqc_only", spares=2, snapshot_after_entries=10, anchor_every_ms=3_600_000, configure=configure)
async def test_a_retried_request_has_one_effect_and_one_response(sim, listener):
    requests = Requests(sim, listener)
    await change_keys(requests.send)
    await change_permissions(requests.send)
    await change_cluster(requests.send, sim)
    await wait_for_rest(sim)  # a closed session does not outlive its root epoch
    await run_session(requests.send)
    assert {method for method, *_ in requests.sent} == MUTATIONS.keys()
    of_keys = sum(MUTATIONS[method].startswith("KeyService/") for method, *_ in requests.sent)
    assert sim.runtime.reached[CHANGE_AT_CRYPTO_PORT] == (of_keys if listener == "crypto" else 0)
    before = await wait_for_rest(sim)
    members = sim.truth.voters

    for node in members:
        await requests.retry_all(node)

    with killed(sim, sim.leader.name):
        assert await sim.wait_until(lambda: sim.leader)
        await requests.retry_all(sim.leader.name)

    with killed(sim, *members):
        await asyncio.sleep(1)
    await wait_for_rest(sim)
    await requests.retry_all(sim.leader.name)

    rebuilt = sim.hosts[next(name for name in members if name != sim.leader.name)]
    lines = len(sim.runtime.timeline)
    image = rebuilt.disk.image()
    rebuilt.replace_disk({name: data for name, data in image.items() if "/raft/" not in name})
    await wait_for_rest(sim)
    assert (rebuilt.name, "consensus.snapshot_installed") in {line[1:3] for line in sim.runtime.timeline[lines:]}
    await requests.retry_all(rebuilt.name)
    assert await wait_for_rest(sim) == before
