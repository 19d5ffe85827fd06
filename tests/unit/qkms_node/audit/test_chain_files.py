"""Audit files: intact after a crash, rotated, and never overwritten when damaged."""

import os
from pathlib import Path

import pytest

from qkms.audit import AuditBroken, Head, append, calls_genesis, check_chain
from qkms_node.audit.archive import compress
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.segments import lines_after, segments

START = Head(0, calls_genesis("c", "node-1"))


def texts(folder: Path, after: int = 0) -> list[bytes]:
    return [line.text for line in lines_after(folder, "calls", after)]


def opened(folder: Path, rotate: int = 1 << 20) -> ChainFiles:
    files = ChainFiles(folder, "calls", START, rotate)
    files.open()
    return files


def write(files: ChainFiles, count: int) -> None:
    for _ in range(count):
        line, head = append(files.head, {"method": "x"})
        files.write([line], head)


def test_records_survive_reopening(tmp_path: Path) -> None:
    files = opened(tmp_path)
    write(files, 3)
    files.close()
    again = opened(tmp_path)
    assert again.head == files.head
    write(again, 2)
    lines = texts(tmp_path)
    assert check_chain(START, lines) == again.head
    assert texts(tmp_path, 3) == lines[3:]
    assert segments(tmp_path, "calls")[0].stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("fate", ["compressed", "emptied and compressed", "removed"])
def test_the_chain_continues_after_a_last_file_that_is_compressed(tmp_path, fate):
    files = opened(tmp_path, rotate=300)
    write(files, 11)
    files.close()
    if fate != "compressed":
        files.path.write_bytes(b"")
    if fate == "removed":
        files.path.unlink()
    for path in segments(tmp_path, "calls"):
        compress(path)
    stored = {path: path.read_bytes() for path in segments(tmp_path, "calls")}
    kept = texts(tmp_path)

    again = opened(tmp_path)
    write(again, 2)
    assert {path: path.read_bytes() for path in stored} == stored
    assert texts(tmp_path)[:-2] == kept
    assert check_chain(START, texts(tmp_path)) == again.head


def test_a_damaged_last_file_that_is_compressed_is_not_overwritten(tmp_path):
    files = opened(tmp_path)
    write(files, 3)
    files.close()
    compress(files.path)
    [path] = segments(tmp_path, "calls")
    damaged = path.read_bytes()[:-12]
    path.write_bytes(damaged)
    with pytest.raises(OSError, match="compressed data is damaged"):
        opened(tmp_path)
    assert path.read_bytes() == damaged


def test_pages_deep_in_a_file_are_the_same_whatever_was_read_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("qkms_node.audit.segments.BLOCK_BYTES", 1_000)
    files = opened(tmp_path, rotate=4_000)
    write(files, 95)
    lines = texts(tmp_path)
    for after in (94, 0, 41, 12, 94, 95):
        assert texts(tmp_path, after) == lines[after:]
        found = list(lines_after(tmp_path, "calls", after))
        assert [line.number for line in found] == list(range(after + 1, 96))
        assert all(line.path.read_bytes().splitlines()[line.place - 1] == line.text for line in found[:3])
    write(files, 10)
    assert texts(tmp_path, 90)[:5] == lines[90:]
    assert len(texts(tmp_path, 90)) == 15


@pytest.mark.parametrize("torn", [b'{"n":4,"met', b"\0" * 300, b'{"n":4,"method":"x"}\n', b"\n"])
def test_an_incomplete_record_after_a_crash_is_truncated(tmp_path: Path, torn: bytes) -> None:
    files = opened(tmp_path)
    write(files, 3)
    files.close()
    path = segments(tmp_path, "calls")[0]
    whole = path.read_bytes()
    path.write_bytes(whole + torn)
    again = opened(tmp_path)
    assert again.head == files.head
    assert path.read_bytes() == whole
    write(again, 1)
    assert check_chain(START, texts(tmp_path)).length == 4


def test_an_altered_record_followed_by_others_is_left_unchanged(tmp_path: Path) -> None:
    files = opened(tmp_path)
    write(files, 4)
    files.close()
    path = segments(tmp_path, "calls")[0]
    damaged = path.read_bytes().replace(b'{"n":2,"method":"x"', b'{"n":2,"method":"y"')
    path.write_bytes(damaged)
    with pytest.raises(AuditBroken, match="record 2"):
        opened(tmp_path)
    assert path.read_bytes() == damaged


def test_files_rotate_by_size_and_form_one_chain(tmp_path: Path) -> None:
    files = opened(tmp_path, rotate=300)
    write(files, 12)
    files.close()
    assert len(segments(tmp_path, "calls")) > 2
    assert check_chain(START, texts(tmp_path)) == files.head
    assert [len(texts(tmp_path, after)) for after in (0, 3, 4, 11, 12)] == [12, 9, 8, 1, 0]
    # A crash between the creation of a file and its first record.
    (tmp_path / "calls-000000000013.jsonl").touch()
    again = opened(tmp_path, rotate=300)
    assert again.head == files.head
    write(again, 1)
    assert check_chain(START, texts(tmp_path)).length == 13


def test_a_failed_write_leaves_no_trace_and_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = opened(tmp_path)
    write(files, 2)

    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", full)
        with pytest.raises(OSError, match="No space"):
            write(files, 1)
    assert not files.is_open
    with pytest.raises(OSError, match="closed"):
        write(files, 1)
    files.open()
    assert files.head.length == 2
    write(files, 1)
    assert check_chain(START, texts(tmp_path)).length == 3


@pytest.mark.parametrize(("zeros_end", "is_a_sector"), [(1024, True), (1000, False)])
def test_an_end_with_an_unwritten_sector_is_moved_aside(tmp_path: Path, zeros_end: int, is_a_sector: bool) -> None:
    files = opened(tmp_path)
    write(files, 30)
    files.close()
    [path] = segments(tmp_path, "calls")
    data = path.read_bytes()
    path.write_bytes(torn := data[:700] + bytes(zeros_end - 700) + data[zeros_end:])
    if not is_a_sector:
        with pytest.raises(AuditBroken):
            opened(tmp_path)
        assert path.read_bytes() == torn
        return
    again = opened(tmp_path)
    [aside] = tmp_path.glob("*.torn-*")
    assert path.read_bytes() + aside.read_bytes() == torn
    assert again.head.length == data[:700].count(b"\n")
    write(again, 1)
    assert check_chain(START, texts(tmp_path)) == again.head


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_renamed_open_file_is_written_again(tmp_path, is_replaced):
    write(files := opened(tmp_path), 3)
    [path] = segments(tmp_path, "calls")
    path.rename(f"{path}.1")
    if is_replaced:
        path.touch()
    assert files.is_disturbed()
    write(files, 1)
    assert (check_chain(START, texts(tmp_path)).length, files.restored) == (4, path.name)
    assert not files.is_disturbed()


@pytest.mark.parametrize("size", [0, 10])
def test_after_a_truncation_the_chain_goes_on_in_another_file(tmp_path, size):
    write(files := opened(tmp_path), 3)
    [path] = segments(tmp_path, "calls")
    os.truncate(path, size)
    assert files.is_disturbed()
    write(files, 2)
    assert ([line.number for line in lines_after(tmp_path, "calls", 0)], files.truncated) == ([4, 5], path.name)
    assert opened(tmp_path).head == files.head
