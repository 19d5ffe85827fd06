"""One cluster with every recommended protection lives through the manual, while a service runs (`make test-life`).

The stages type the pages' own blocks. If a stage needs a step that its page lacks, fix the product or the page.

1. Add a node, and replace one.
2. Revoke stolen certificates, replace the shares, and replace the CA. Up to here, no call of the service may fail.
3. Lose a site, continue alone, and grow back.
4. Erase all machines, and restore with only what the manual says to keep.
5. Let 93 days pass under libfaketime, and check the renewals and warnings.
"""

from contextlib import ExitStack

import pytest

from cluster_life import calendar, deployment, disasters, maintenance
from cluster_life.promises import check
from cluster_life.protected_cluster import ProtectedCluster
from deployments.hosts import open_hosts
from runbooks.two_terminals import TwoTerminals

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore::DeprecationWarning")]  # of PyKMIP

WITHOUT_OUTAGE = (
    deployment.deploy,
    maintenance.add_node,
    maintenance.replace_node,
    maintenance.revoke_stolen_certificates,
    maintenance.replace_shares,
    maintenance.replace_ca,
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_hosts(tmp_path_factory.mktemp("life"), TwoTerminals) as machines, ExitStack() as cleanup:
        yield ProtectedCluster(*machines, cleanup)


@pytest.mark.parametrize("stage", [*WITHOUT_OUTAGE, disasters.lose_site, disasters.lose_everything])
def test_stage(cluster, stage):
    """Each stage continues from the one before it."""
    stage(cluster)
    check(cluster)
    if stage in WITHOUT_OUTAGE:
        assert cluster.service.errors == []


def test_calendar(cluster):
    """It comes last and has its own checks, because this process stays in the present."""
    calendar.pass_three_months(cluster)
