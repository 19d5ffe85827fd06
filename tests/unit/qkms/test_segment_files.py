"""The segment format: what a key opens, and how torn and damaged files read."""

import pytest

from qkms.backups.segment_files import read_segment, walk_frames
from qkms.crypto import segment
from qkms.errors import BackupRejected
from qkms.positions import Position
from qkms.v1 import cluster_pb2 as pb

PREAMBLE = segment.preamble(pb.BackupHeader(cluster_id="c").SerializeToString())
KEYS = {"file_key": b"f" * 32, "branch": segment.derive_branch(b"r" * 32), "preamble": PREAMBLE}
CIPHER = segment.FrameCipher(**KEYS)
POSITIONS = [Position(index, 1, bytes([index]) * 16) for index in range(4)]
FRAMES = [CIPHER.encrypt(b"rows", *POSITIONS[number : number + 2], 1000, number, 1) for number in range(3)]
FILE = PREAMBLE + b"".join(FRAMES)


def read(path, content):
    path.write_bytes(content)
    found = read_segment(path)
    problems = []
    with path.open("rb") as file:
        counters = [frame.head.counter for frame in walk_frames(file, len(PREAMBLE), problems)]
    return found and found.last.counter, counters, problems


def flip(data, offset):
    return data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]


def test_a_frame_needs_the_file_key_the_root_and_its_header():
    assert [segment.FrameCipher(**KEYS).decrypt(frame) for frame in FRAMES] == [b"rows"] * 3
    assert len({frame[segment.HEAD_BYTES :][:4] for frame in FRAMES}) == 3, "no nonce repeats"
    for name, value in KEYS.items():
        with pytest.raises(BackupRejected, match="forged"):
            segment.FrameCipher(**KEYS | {name: flip(value, 20)}).decrypt(FRAMES[0])


def test_a_head_is_authenticated():
    later = segment.FrameCipher(**KEYS).encrypt(b"rows", *POSITIONS[:2], 2000, 0, 1)
    with pytest.raises(BackupRejected, match="forged"):
        CIPHER.decrypt(later[: segment.HEAD_BYTES] + FRAMES[0][segment.HEAD_BYTES :])


@pytest.mark.parametrize("zeros", [False, True])
def test_a_file_may_be_torn_anywhere(tmp_path, zeros):
    for size in range(len(PREAMBLE) if zeros else 0, len(FILE)):
        content = FILE[:size].ljust(len(FILE) if zeros else 0, b"\0")
        whole = max(0, size - len(PREAMBLE)) // len(FRAMES[0])
        last, counters, problems = read(tmp_path / "file", content)
        assert (last, counters) == (whole or None, list(range(1, whole + 1))), size
        assert not problems, size


def test_damage_is_named(tmp_path):
    second = len(PREAMBLE) + len(FRAMES[0])
    assert read(tmp_path / "file", flip(FILE, second + segment.HEAD_BYTES)) == (3, [1, 3], ["frame 2 is damaged"])
    assert read(tmp_path / "file", flip(FILE, len(FILE) - 10)) == (2, [1, 2], ["frame 3 is damaged"])
    assert read(tmp_path / "file", flip(FILE, second))[1:] == (
        [1],
        ["frame 2 is damaged, and hides those after it"],
    )
    with pytest.raises(BackupRejected, match="header is damaged"):
        read(tmp_path / "file", flip(FILE, 0))
