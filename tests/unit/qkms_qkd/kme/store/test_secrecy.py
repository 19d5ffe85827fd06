"""No key in clear on a KME's disk or in its log, and no file holds a delivered key."""

import base64
import os
import sqlite3
import stat
from pathlib import Path

import pytest

from basics.eventually import until
from kmes.key_encodings import forms
from kmes.kme_network import KmeNetwork
from qkms_qkd.link import QkdKey
from qkms_qkd.storage import KeyWrapError, WrappingKey, load_wrapping_key

pytestmark = pytest.mark.slow


def files(pair: KmeNetwork) -> list[Path]:
    """Everything that the KMEs wrote."""
    return [
        path
        for kme in pair.names
        for path in [pair.log_file(kme), *pair.data_dir(kme).rglob("*")]
        if path.is_file()
    ]


def found(pair: KmeNetwork, keys: list[QkdKey]) -> list[str]:
    contents = {path: path.read_bytes() for path in files(pair)}
    return [
        path.name for path, text in contents.items() for key in keys for form in forms(key.key) if form in text
    ]


@pytest.mark.cluster
async def test_no_file_has_keys_in_clear(pair: KmeNetwork) -> None:
    pair.wait_stored("kme-1", "kme-2", 40)
    async with pair.both_ends("kme-1", "kme-2") as (master, slave):
        drawn = await master.draw(20)
        # Ten keys are delivered to both, ten only to the master: kme-2 still stores the latter.
        await slave.collect([key.key_id for key in drawn[:10]])
        assert found(pair, drawn) == []
        pair.stop("kme-1")
        pair.stop("kme-2")
        assert found(pair, drawn) == []
        names = {path.name for path in files(pair)}
    assert {"kme.sqlite", "store.key", "kme-1.log"} <= names


@pytest.mark.cluster
async def test_no_site_writes_relayed_keys_in_clear(tmp_path: Path) -> None:
    row = KmeNetwork(tmp_path, 3, joined=[("kme-1", "kme-2"), ("kme-2", "kme-3")], relaying="")
    try:
        row.start()
        row.wait_stored("kme-1", "kme-2", 20)
        row.wait_stored("kme-2", "kme-3", 20)
        async with row.both_ends("kme-1", "kme-3") as (master, slave):
            drawn = await master.draw(10)
            await slave.collect([key.key_id for key in drawn[:5]])
        assert found(row, drawn) == []
    finally:
        row.stop_all()
    assert found(row, drawn) == []


@pytest.mark.cluster
async def test_the_search_finds_keys_in_clear(pair: KmeNetwork) -> None:
    key = QkdKey("k", os.urandom(32))
    (pair.data_dir("kme-1") / "leak").write_bytes(b"x" + base64.b64encode(key.key))
    assert set(found(pair, [key])) == {"leak"}


@pytest.mark.cluster
async def test_a_delivered_key_is_gone_from_every_file(pair: KmeNetwork) -> None:
    pair.wait_stored("kme-1", "kme-2", 40)
    pair.cut("kme-1", "kme-2")
    async with pair.both_ends("kme-1", "kme-2") as (master, slave):
        wrapped = {kme: sealed_rows(pair, kme) for kme in pair.names}
        drawn = await master.draw(20)
        await slave.collect([key.key_id for key in drawn])
    gone = [wrapped[kme][key.key_id] for kme in pair.names for key in drawn]
    until(lambda: not any(blob in text for blob in gone for text in texts(pair)), "even sealed forms are gone")
    kept = [blob for kme in pair.names for blob in sealed_rows(pair, kme).values()]
    assert kept
    assert all(any(blob in text for text in texts(pair)) for blob in kept[:3])


def texts(pair: KmeNetwork) -> list[bytes]:
    return [path.read_bytes() for path in files(pair)]


def sealed_rows(pair: KmeNetwork, kme: str) -> dict[str, bytes]:
    database = sqlite3.connect(f"file:{pair.data_dir(kme)}/kme.sqlite?mode=ro", uri=True)
    try:
        return dict(database.execute("SELECT key_id, sealed FROM keys"))
    finally:
        database.close()


@pytest.mark.cluster
def test_only_the_owner_can_read_the_files(pair: KmeNetwork) -> None:
    for path in (pair.data_dir("kme-1") / "store.key", pair.data_dir("kme-1") / "kme.sqlite"):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_key_file_that_others_can_read_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "store.key"
    load_wrapping_key(file)
    file.chmod(0o640)
    with pytest.raises(KeyWrapError, match="set it to 0600"):
        load_wrapping_key(file)


def test_a_damaged_key_file_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "store.key"
    file.write_bytes(bytes(31))
    file.chmod(0o600)
    with pytest.raises(KeyWrapError, match="31 bytes"):
        load_wrapping_key(file)


def test_a_wrapped_key_unwraps_only_with_its_key_file_and_id(tmp_path: Path) -> None:
    wrapping_key = load_wrapping_key(tmp_path / "store.key")
    wrapped = wrapping_key.wrap(b"secret", b"id-1")
    assert load_wrapping_key(tmp_path / "store.key").unwrap(wrapped, b"id-1") == b"secret"
    others = [
        (wrapping_key, wrapped, b"id-2"),
        (WrappingKey(bytes(32)), wrapped, b"id-1"),
        (wrapping_key, wrapped[:-1], b"id-1"),
        (wrapping_key, b"", b""),
    ]
    for opener, blob, context in others:
        with pytest.raises(KeyWrapError, match="cannot be unwrapped"):
            opener.unwrap(blob, context)
