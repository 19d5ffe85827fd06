"""Backup reports in any order, against a model of the newest one."""

from ledger_models.backups import BackupsInAnyOrder, report
from ledgers.ledger_machine import FEW_AND_MANY, run
from ledgers.ledger_world import seeded
from qkms_node.ledger.backups.rules import MAX_RECORDS
from qkms_node.ledger.members.cluster_version import RECOVERY, required_version


@FEW_AND_MANY
def test_backups_in_any_order(examples):
    run(BackupsInAnyOrder, examples, only_ever=BackupsInAnyOrder.COMMANDS)


def test_a_repeated_report_changes_nothing_and_old_records_make_room():
    world = seeded()
    for number in range(MAX_RECORDS + 1):
        command = report(f"set-{number}", 0, world.time_ms, number)
        assert world.do(command, 1).changed
        assert not world.do(command, 1).changed
    assert set(world.state.backups) == {f"set-{number}" for number in range(1, MAX_RECORDS + 1)}
    assert required_version(command) == RECOVERY
