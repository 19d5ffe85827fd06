"""After all members are stopped or killed and restarted, the state is the same and old ciphertexts decrypt."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
from tests.integration.test_every_mutation_has_one_effect import at_rest

from qkms_client import AuditChain
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World
from qkms_node.ledger.sessions.sae_keys import TOMBSTONE_MS

pytestmark = pytest.mark.cluster

CONTEXT = {"tenant": "acme"}


def links_up(world: World) -> None:
    states = {
        (kme, link["peer"]): link["link_state"]
        for kme in world.cluster.kmes
        for link in world.cluster.kme_admin.links(kme)["links"]
    }
    if set(states.values()) != {"up"}:
        raise NotYet(str(states))


def alarms_over(world: World) -> None:
    """The end of an alarm is a write, some seconds after an earlier test has healed the link."""
    reports = world.operator.query_audit(AuditChain.MUTATIONS, method="report_link_alarm")
    last = dict(report.resource.rsplit("/", 1) for report in reports)
    if raised := [name for name, severity in last.items() if severity != "cleared"]:
        raise NotYet(str(raised))


def forgotten(world: World, since: datetime) -> bool:
    """Whether SAE keys that an earlier test collected have been forgotten since this time.

    That changes the digest, but not the revision.
    """
    age = timedelta(milliseconds=TOMBSTONE_MS)
    collections = world.operator.query_audit(
        AuditChain.MUTATIONS, method="collect_sae_keys", start_time=since - age, end_time=datetime.now(UTC) - age
    )
    return any(collections)


@pytest.mark.parametrize("end", [pytest.param("stopped", marks=pytest.mark.slow), "killed"])
def test_state_and_ciphertexts_survive(healthy: World, new_key_id: Callable[[], str], end: str) -> None:
    begun, key, cluster = datetime.now(UTC), new_key_id(), healthy.cluster
    wait_for("the end of all link alarms", lambda: alarms_over(healthy), 30)
    healthy.payments.create_key(key)
    sealed = []
    for _ in range(3):
        sealed.append(healthy.payments.encrypt(key, b"attack at dawn", context=CONTEXT).ciphertext)
        healthy.payments.rotate_key(key)
    derived = healthy.payments.derive_key(key, context=CONTEXT, version=2).key
    before = at_rest(healthy)  # an earlier test may have replaced the root, under which keys are still rewrapped
    versions = healthy.payments.list_versions(key)

    if end == "stopped":
        assert set(cluster.stop().values()) == {0}
    else:
        cluster.kill()
    cluster.start_members(cluster.kmes)
    wait_for("the KMEs to find each other", lambda: links_up(healthy), 20)  # or the nodes write alarms
    cluster.start_members(cluster.nodes)

    healthy.observer.wait_leader()
    after = healthy.observer.wait_agreement()
    assert after.revision == before.revision
    assert after.state_digest == before.state_digest or forgotten(healthy, begun)
    healthy.observer.wait_root(1)
    assert healthy.payments.list_versions(key) == versions
    for ciphertext in sealed:
        assert healthy.ledger.decrypt(key, ciphertext, context=CONTEXT).plaintext == b"attack at dawn"
    assert healthy.payments.derive_key(key, context=CONTEXT, version=2).key == derived
    assert healthy.payments.rotate_key(key).version.version == 5


def test_nodes_can_be_restarted_one_by_one_while_in_use(healthy: World, new_key_id: Callable[[], str]) -> None:
    key = new_key_id()
    healthy.payments.create_key(key)
    for number, node in enumerate(healthy.nodes, start=2):
        assert healthy.cluster.nodes[node].terminate() == 0
        assert healthy.payments.decrypt(key, healthy.payments.encrypt(key, b"x")).plaintext == b"x"
        assert healthy.payments.rotate_key(key).version.version == number
        healthy.cluster.start_members([node])
        healthy.observer.wait_agreement()
