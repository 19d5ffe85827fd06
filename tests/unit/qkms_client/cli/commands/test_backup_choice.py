"""A folder stands for the backup that reaches furthest, unless that could be the wrong one."""

import click
import pytest

from qkms.crypto.backup import preamble
from qkms.v1 import cluster_pb2 as pb
from qkms_client.cli.commands.backups.backup_choice import choose_backup


def write(folder, histories):
    """One backup an hour, each of the given history."""
    for hour, history in enumerate(histories, start=1):
        header = pb.BackupHeader(cluster_id="example", history=history, key_count=1)
        header.create_time.FromSeconds(hour * 3_600)
        (folder / f"{hour}.backup").write_bytes(preamble(header.SerializeToString()))


def test_newest_of_successive_histories_is_chosen(tmp_path):
    write(tmp_path, [0, 0, 7, 9, 9])
    assert choose_backup(tmp_path, None).name == "5.backup"


@pytest.mark.parametrize("histories", [[0, 7, 0], [0, 7, 0, 7]])
def test_histories_that_ran_side_by_side_are_refused(tmp_path, histories):
    write(tmp_path, histories)
    with pytest.raises(
        click.UsageError, match=f"history 0: .*3.backup.*history 7: .*{len(histories) // 2 * 2}.backup"
    ):
        choose_backup(tmp_path, None)


def test_the_revision_decides_within_a_history_whatever_the_clocks_said(tmp_path):
    for name, revision, hour in (("ahead", 29, 170), ("last", 44, 2)):
        header = pb.BackupHeader(cluster_id="example", revision=revision, key_count=1)
        header.create_time.FromSeconds(hour * 3_600)
        (tmp_path / f"{name}.backup").write_bytes(preamble(header.SerializeToString()))
    assert choose_backup(tmp_path, None).name == "last.backup"


def test_a_branch_of_a_replaced_history_does_not_hide_the_later_history(tmp_path):
    for name in (b"cloned", b"honest"):
        header = pb.BackupHeader(cluster_id="example", key_count=1, marks=[pb.BranchMark(number=1, id=name)])
        header.create_time.FromSeconds(60)
        (tmp_path / f"{name.decode()}.backup").write_bytes(preamble(header.SerializeToString()))
    assert choose_backup(tmp_path, None, b"honest".hex()).name == "honest.backup"
    write(tmp_path, [7])
    with pytest.raises(click.UsageError, match=r"history 0: .*honest.backup.*history 7: .*1.backup"):
        choose_backup(tmp_path, None, b"honest".hex())
