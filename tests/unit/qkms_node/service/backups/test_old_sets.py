"""An old set of shares is needed for the retention period, or while it opens changes that were given up."""

from datetime import UTC, datetime, timedelta

import pytest

from one_node.backup_site import BackupSite, continue_alone

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


async def list_old_sets(kms):
    old = (await kms.get_recovery(with_old_sets=True)).old_sets
    assert not old.problem
    return {each.set_id: each.needed_until for each in old.sets}


@pytest.mark.parametrize("gives_up", [False, True])
async def test_the_set_of_an_earlier_history_has_an_end_unless_changes_were_given_up(site, gives_up):
    async with site.run() as kms:
        await kms.create_key("payments")
        await site.start()
        assert await list_old_sets(kms) == {}
        before = site.node.ledger()
        await kms.rotate_key("payments")
        await site.wait_until_written()
    async with site.run(ledger=continue_alone(before if gives_up else site.node.ledger())) as kms:
        await site.wait_for_passes()
        await kms.init_recovery(3, 2, replace=site.shares.set_id)
        await site.wait_for_passes()
        await site.wait_until_written()
        [(set_id, needed_until)] = (await list_old_sets(kms)).items()
    assert set_id == site.shares.set_id
    if gives_up:
        assert needed_until is None
    else:
        assert timedelta(hours=1) < needed_until - datetime.now(UTC) <= timedelta(hours=2)


async def test_a_folder_that_cannot_be_read_frees_no_old_set(site):
    async with site.run() as kms:
        await site.start()
        site.folder.rename(site.home / "unmounted")
        assert "cannot be read" in (await kms.get_recovery(with_old_sets=True)).old_sets.problem
