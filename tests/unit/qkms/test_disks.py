"""Two paths share a disk whatever partitions, volumes and links lie between."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from qkms.fs.disks import Disks

BLOCKS = {
    "8:0": ("sda", ""),
    "8:1": ("sda/sda1", ""),
    "8:2": ("sda/sda2", ""),
    "8:3": ("sda/sda3", ""),
    "8:16": ("sdb", ""),
    "253:0": ("dm-0", "sda/sda2"),
    "253:1": ("dm-1", "sda/sda3"),
    "7:0": ("loop0", ""),
    "8:32": ("sdc", ""),
    "230:0": ("zd0", ""),
}
"""The place of each in sysfs, and what it is stored on. dm-1 is encrypted."""
MOUNTS = {
    "system": ("8:1", "ext4 /dev/sda1"),
    "logical": ("253:0", "ext4 /dev/mapper/data"),
    "encrypted": ("253:1", "ext4 /dev/mapper/safe"),
    "second disk": ("8:16", "xfs /dev/sdb"),
    "subvolume": ("0:40", "btrfs /dev/sdb"),
    "memory": ("0:41", "tmpfs tmpfs"),
    "pool-a": ("0:42", "zfs tank/a"),
    "pool-b": ("0:43", "zfs tank/b"),
    "share": ("0:44", "nfs4 server:/keys"),
    "loop": ("7:0", "ext4 /dev/loop0"),
    "btrfs on lvm": ("0:45", "btrfs /dev/mapper/data"),
    "third disk": ("8:32", "ext4 /dev/sdc"),
    "zvol": ("230:0", "ext4 /dev/zd0"),
}


@pytest.fixture
def disks(tmp_path):
    for folder in ("sys/dev/block", "sys/class/block", "proc/self"):
        (tmp_path / folder).mkdir(parents=True)
    for number, (place, below) in BLOCKS.items():
        (block := tmp_path / "sys/devices" / place / "slaves").mkdir(parents=True)
        if below:
            (block / Path(below).name).symlink_to(tmp_path / "sys/devices" / below)
        for name in ("dev", *["partition"] * ("/" in place)):
            block.with_name(name).touch()
        for link in (f"dev/block/{number}", f"class/block/{block.parent.name}"):
            (tmp_path / "sys" / link).symlink_to(block.parent)
    for name, text in {
        "dm-0/dm/name": "data",
        "dm-1/dm/uuid": "CRYPT-LUKS2-1234-safe",
        "loop0/loop/backing_file": tmp_path / "system/data.img",
        **{f"{disk}/device": "" for disk in ("sda", "sdb", "sdc")},
    }.items():
        (tmp_path / "sys/devices" / name).parent.mkdir(exist_ok=True)
        (tmp_path / "sys/devices" / name).write_text(f"{text}\n")
    (mirror := tmp_path / "sys/fs/btrfs/1234/devices").mkdir(parents=True)
    for disk in ("sdb", "sdc"):
        (mirror / disk).symlink_to(tmp_path / "sys/devices" / disk)
    lines = [f"1 1 8:1 / {tmp_path}/memory rw - ext4 /dev/sda1 rw\n"]  # hidden by a later mount
    for name, (number, source) in MOUNTS.items():
        (tmp_path / name).mkdir()
        point = str(tmp_path / name).replace(" ", r"\040")
        lines.append(f"1 1 {number} / {point} rw shared:1 - {source} rw\n")
    (tmp_path / "proc/self/mountinfo").write_text("".join(lines))
    return Disks(tmp_path)


@pytest.mark.parametrize(
    ("stolen", "secret", "revealed"),
    [
        ("system", "system", True),
        ("logical", "system", True),
        ("second disk", "subvolume", True),
        ("pool-a", "pool-b", True),
        ("encrypted", "encrypted", True),
        ("encrypted", "system", True),
        ("system", "encrypted", False),
        ("second disk", "system", False),
        ("system", "memory", False),
        ("loop", "system", True),
        ("btrfs on lvm", "system", True),
        ("subvolume", "third disk", True),
        ("subvolume", "system", False),
        ("pool-a", "memory", False),
        ("pool-a", "system", None),
        ("zvol", "system", None),
        ("loop", "second disk", None),
        ("system", "share", None),
    ],
)
def test_what_a_stolen_disk_reveals(disks, tmp_path, stolen, secret, revealed):
    assert disks.reveals(tmp_path / stolen / "data", tmp_path / secret / "seal.key") is revealed


def test_a_link_counts_where_it_leads(tmp_path):
    with TemporaryDirectory(dir="/dev/shm") as memory:
        (tmp_path / "seal.key").symlink_to(memory)
        assert not Disks().reveals(tmp_path, tmp_path / "seal.key")


def test_without_a_table_of_mounts_different_device_numbers_prove_nothing(tmp_path):
    assert Disks(tmp_path).reveals(tmp_path / "data", tmp_path / "seal.key")
    assert Disks(tmp_path).reveals(tmp_path / "data", Path("/dev/shm")) is None
