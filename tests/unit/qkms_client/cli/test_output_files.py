"""Result files appear complete or not at all, and a command that cannot create them sends nothing."""

import errno
import os
import stat
from pathlib import Path

import click
import pytest

from qkms_client.cli.files.output_files import Outputs, new_folder, replace_file


def names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir()}


def test_files_appear_together_at_the_end(tmp_path: Path) -> None:
    with Outputs() as outputs:
        one, two = outputs.open(str(tmp_path / "one")), outputs.open(str(tmp_path / "two"), encoded=True)
        one.write(b"a" * 10_000)
        one.write(b"b")
        two.write(b"\x00")
        assert not {"one", "two"} & names(tmp_path)
    assert names(tmp_path) == {"one", "two"}
    assert (tmp_path / "one").read_bytes() == b"a" * 10_000 + b"b"
    assert (tmp_path / "two").read_bytes() == b"AA==\n"
    assert stat.S_IMODE((tmp_path / "one").stat().st_mode) == 0o600


@pytest.mark.parametrize("fault", [KeyboardInterrupt, ValueError])
def test_after_an_error_no_file_remains(tmp_path: Path, fault: type[BaseException]) -> None:
    def cut_short() -> None:
        with Outputs() as outputs:
            outputs.open(str(tmp_path / "one")).write(b"secret")
            raise fault

    with pytest.raises(fault):
        cut_short()
    assert names(tmp_path) == set()


def test_an_existing_file_is_detected_before_another_is_written(tmp_path: Path) -> None:
    (tmp_path / "two").write_text("mine")
    with pytest.raises(click.UsageError, match="two already exists"), Outputs() as outputs:
        outputs.named(plaintext=str(tmp_path / "one"), ciphertext=str(tmp_path / "two"))
    assert names(tmp_path) == {"two"}
    with pytest.raises(click.UsageError, match="given for two results"), Outputs() as outputs:
        outputs.named(plaintext=str(tmp_path / "one"), ciphertext=str(tmp_path / "one"))


def test_a_file_created_in_the_meantime_is_kept_and_no_result_appears(tmp_path: Path) -> None:
    outputs = Outputs()
    outputs.named(plaintext=str(tmp_path / "one"), ciphertext=str(tmp_path / "two"))
    (tmp_path / "two").write_text("mine")
    with pytest.raises(FileExistsError):
        outputs.__exit__(None, None, None)
    assert names(tmp_path) == {"two"}
    assert (tmp_path / "two").read_text() == "mine"


def test_a_full_disk_is_reported_before_anything_is_sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", full)
    with pytest.raises(click.UsageError, match="No space left"), Outputs() as outputs:
        outputs.open(str(tmp_path / "one"))
    assert names(tmp_path) == set()


def test_a_disk_without_hard_links_works_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "link", refused)
    with Outputs() as outputs:
        outputs.open(str(tmp_path / "one")).write(b"x")
    assert names(tmp_path) == {"one"}
    assert (tmp_path / "one").read_bytes() == b"x"


def test_a_folder_appears_only_when_complete(tmp_path: Path) -> None:
    def cut_short() -> None:
        with new_folder(tmp_path / "audit") as folder:
            (folder / "calls").write_text("half")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cut_short()
    assert names(tmp_path) == set()
    with new_folder(tmp_path / "audit") as folder:
        (folder / "calls").write_text("all")
        assert not (tmp_path / "audit").exists()
    assert (tmp_path / "audit" / "calls").read_text() == "all"
    with pytest.raises(click.UsageError, match="choose a new folder"), new_folder(tmp_path / "audit"):
        pass


def test_a_replaced_file_is_never_partial(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    replace_file(tmp_path / "token", "one")
    monkeypatch.setattr(Path, "write_text", full)
    with pytest.raises(OSError, match="token"):
        replace_file(tmp_path / "token", "two")
    assert names(tmp_path) == {"token"}
    assert (tmp_path / "token").read_text() == "one"


def test_the_current_folder_is_no_new_one() -> None:
    with pytest.raises(click.UsageError, match="File exists; choose a new folder"), new_folder(Path()):
        pass
