"""Two of three nodes are lost for good: the survivor continues alone with every key, and others join it again."""

import shutil
import subprocess
import sys

import pytest

from qkms_client import errors as e
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.waits import NotYet, wait_for
from real_clusters.make_world import MakeWorld

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_survivor_continues_alone_and_the_cluster_grows_again(make_world: MakeWorld) -> None:
    with make_world() as world:
        world.observer.wait_root(1)
        kms = world.payments
        cluster = world.cluster
        kms.create_key("orders")
        sealed = kms.encrypt("orders", b"before the loss")
        survivor, *lost = world.nodes
        world.observer.wait_agreement()  # the survivor may have been the one node that lacked the key
        for node in world.nodes:
            cluster.nodes[node].kill()
        for node in lost:
            shutil.rmtree(cluster.layout.home(node))

        def continue_alone(*confirmed: str) -> tuple[int, str]:
            command = [sys.executable, "-m", "qkms_node", "continue-alone", *confirmed]
            config = str(cluster.layout.config(survivor))
            done = subprocess.run([*command, "--config", config], capture_output=True, text=True, check=False)
            return done.returncode, done.stdout + done.stderr

        code, advice = continue_alone()
        assert code == 1
        assert "nothing was changed" in advice
        assert continue_alone("--yes")[0] == 0
        cluster.start_members([survivor])

        def created() -> None:
            try:
                kms.create_key("invoices")
            except e.KeyExists:
                return
            except e.QkmsError as error:
                raise NotYet(str(error)) from None

        wait_for("the survivor to accept writes", created, 40)
        assert kms.decrypt("orders", sealed).plaintext == b"before the loss"
        assert [member.id for member in world.operator.list_members()] == [survivor]
        removed = [
            record.resource
            for record in world.operator.query_audit(AuditChain.MUTATIONS)
            if record.method == "remove_member" and record.principal.endswith(f"/node/{survivor}")
        ]
        assert removed == [f"nodes/{node}" for node in lost]
        assert {each.selector.principal for each in world.operator.list_revocations()} == {
            f"spiffe://*/node/{node}" for node in lost
        }

        cluster.add_node(lost[0])
        world.observer.wait_agreement([survivor, lost[0]])
