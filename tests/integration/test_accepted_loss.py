"""Two of three disks are lost with changes that the third lacks, as in docs/operate/troubleshooting.md.

Services with this SDK and that of the last release have seen those changes, and continue untouched.
"""

import shutil
from functools import partial

import pytest

from qkms_client import HistoryCause, errors
from qkms_dev.cluster.waits import NotYet, wait_for
from real_clusters import released
from runbooks.runbook_cluster import open_runbook_cluster
from runbooks.walkthrough import by_hand, read_blocks
from sdk_programs.attached_service import KEY

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/troubleshooting.md"
HEADING = "Losing a majority of the disks"
LOST = ("node-2", "node-3")


def require_history(kms, earlier):
    try:
        history = kms.status(node="node-1").history
    except errors.QkmsError as error:
        raise NotYet(str(error)) from None
    if history == earlier:
        raise NotYet("no new history has begun")
    return history


@pytest.mark.parametrize("rounds", [[LOST], [LOST[:1], LOST[1:]]], ids=["together", "one after the other"])
def test_services_continue_in_the_new_history(tmp_path, rounds):
    old_python = released.install(released.LAST)
    with open_runbook_cluster(tmp_path) as cluster:
        kms = cluster.operator
        services = (cluster.attach(), cluster.attach(old_python))
        cluster.shell.wait_until("qkms status", r"^node-1 .* PQC +2\b")
        cluster.shell.stop("example/node-1")
        lost_version = cluster.require_watched(*services)
        lost = kms.encrypt(KEY, b"lost")
        lost_key = kms.create_key("lost")

        for node in LOST:
            cluster.kill(node)
            shutil.rmtree(tmp_path / "example" / node / "data")
        for node in ("node-1", *LOST):
            cluster.start(node)
        for node in LOST:

            def require_answer(node=node):
                try:
                    kms.status(node=node)
                except errors.QkmsError as error:
                    raise NotYet(str(error)) from None

            wait_for(f"{node} to run", require_answer, 60)
        cluster.shell.wait_until_shown("qkms status", PAGE, "Writes have stopped")
        cluster.shell.wait_until_shown("qkms status", PAGE, HEADING)
        for node in LOST:
            cluster.shell.stop(f"example/{node}")
        history = None
        for nodes in rounds:
            for node in nodes:
                cluster.shell.run(by_hand(*read_blocks(PAGE, HEADING)), f"example/{node}")
            for node in nodes:
                cluster.start(node)
            history = wait_for("a new history", partial(require_history, kms, history), 60)
            assert history.cause is HistoryCause.LOSS_ACCEPTED
            assert history.base_revision < lost_key.revision
            assert history.base_time < lost_key.create_time

        for service in services:
            assert service.wait_until_served()["version"] == lost_version - 1
        assert cluster.require_watched(*services, in_new_history=True) > lost_version + 1_000
        cluster.shell.wait_until("qkms status", r"^history: a loss was accepted at .*; changes between")
        cluster.shell.require_shown(PAGE, HEADING)
        with pytest.raises(errors.VersionLost):
            kms.decrypt(KEY, lost)
        assert not [error for service in services for error in service.errors if "watch" in error]
