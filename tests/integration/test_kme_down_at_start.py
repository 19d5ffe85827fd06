"""A KME is down when the cluster starts: the effect of each root policy, then and when the KME returns."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

import unhurried
from qkms_client.errors import GradeTooLow, RootNotReady
from qkms_client.types import Grade
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from refusal import wait_refused

pytestmark = pytest.mark.cluster

DOWN, NODE = "kme-2", "node-2"
WAITS_S = 20.0


def settings(policy: str) -> dict[str, dict[str, object]]:
    root = {"policy": policy, "retry_ms": 300, "fallback_after_ms": 3_000}
    return {"node": {"qkd": unhurried.QKD, "root": root}}


def names_the_site(world: World) -> None:
    """Waits until the leader reports that it is waiting for the site whose KME is down."""
    said = {n: s.seeding for n, s in world.observer.statuses().items()}
    # The site's own node cannot draw keys and names the KME. Another node reports the site's node instead.
    if not any("KME" in text and (DOWN in text or f"{NODE}:" in text) for text in said.values()):
        raise NotYet(str(said))


@pytest.mark.slow
def test_require_qkd_refuses_keys_and_reports_why_until_the_kme_is_back(
    make_world: Callable[..., AbstractContextManager[World]],
) -> None:
    with make_world(nodes=2, overrides=settings("require_qkd"), without=(DOWN,)) as world:
        wait_for("the site to be named", lambda: names_the_site(world), WAITS_S)
        wait_refused(RootNotReady, lambda: world.payments.create_key("early", timeout=patient(2)))
        root = world.operator.status().root
        assert root is None or root.activate_time is None

        world.cluster.start_members([DOWN])
        seen = world.observer.wait_root(1, Grade.QKD_PQC)
        assert {s.root.grade for s in seen.values() if s.root} == {Grade.QKD_PQC}
        assert world.payments.create_key("early").primary_version == 1


def test_prefer_qkd_starts_with_grade_pqc_and_the_next_epoch_has_qkd(
    make_world: Callable[..., AbstractContextManager[World]],
) -> None:
    with make_world(nodes=2, overrides=settings("prefer_qkd"), without=(DOWN,)) as world:
        first = world.observer.wait_root(1)["node-1"].root
        assert first is not None
        assert (first.grade, first.qkd_key_ids) == (Grade.PQC, ())
        assert "KME" in first.fallback, "the reason of the fallback is recorded"
        world.payments.create_key("early")
        world.payments.create_key("hopeful", prefer_qkd=True)
        hoped = world.payments.encrypt("hopeful", b"attack at noon")
        sealed = world.payments.encrypt("early", b"attack at dawn")
        assert sealed.grade is Grade.PQC
        with pytest.raises(GradeTooLow):
            world.payments.create_key("demanding", required_grade=Grade.QKD_PQC)

        world.cluster.start_members([DOWN])
        second = world.observer.wait_root(first.epoch + 1, Grade.QKD_PQC)["node-1"].root
        assert second is not None
        assert len(second.qkd_key_ids) == 1
        assert world.payments.create_key("demanding", required_grade=Grade.QKD_PQC).primary_version == 1
        wait_for("the key that prefers QKD to have it", lambda: rotated(world, "hopeful"), WAITS_S)
        assert world.ledger.decrypt("hopeful", hoped.ciphertext).plaintext == b"attack at noon"
        assert world.payments.get_key("early").version_count == 1, "a key without prefer_qkd must not be rotated"
        world.observer.wait_agreement()  # a node reports the mutations that it has applied itself
        audited = [(r.method, r.principal, r.resource) for r in world.operator.query_audit(AuditChain.MUTATIONS)]
        assert audited.count(("rotate_key", "qkms:qkd-resumed", "keys/hopeful")) == 1
        assert ("qkd_fell_back", "cluster", f"rootEpochs/{first.epoch}") in audited
        assert ("qkd_resumed", "cluster", f"rootEpochs/{second.epoch}") in audited
        assert world.payments.rotate_key("early").version.grade is Grade.QKD_PQC
        assert world.ledger.decrypt("early", sealed.ciphertext).plaintext == b"attack at dawn"


def rotated(world: World, key_id: str) -> None:
    versions = list(world.payments.list_versions(key_id))
    if [v.grade for v in versions] != [Grade.PQC, Grade.QKD_PQC]:
        raise NotYet(str(versions))


@pytest.mark.slow
def test_pqc_only_needs_no_kme(make_world: Callable[..., AbstractContextManager[World]]) -> None:
    with make_world(nodes=2, overrides=settings("pqc_only"), without=("kme-1", "kme-2")) as world:
        seen = world.observer.wait_root(1)
        assert {(s.root.grade, s.root.fallback) for s in seen.values() if s.root} == {(Grade.PQC, "")}
        world.payments.create_key("early")
        assert world.payments.encrypt("early", b"x").grade is Grade.PQC
