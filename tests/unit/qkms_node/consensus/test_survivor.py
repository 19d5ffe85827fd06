"""A survivor's log gets a configuration with itself alone, after everything that it held."""

from contextlib import closing
from pathlib import Path

import pytest

from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.configuration import Configuration, LoggedConfiguration
from qkms_node.consensus.model.entries import (
    decode_batch,
    decode_configuration,
    encode_batch,
    encode_configuration,
)
from qkms_node.consensus.snapshot.snapshot_file import Meta
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore
from qkms_node.consensus.survivor import NotASurvivor, Survivor

FOUNDERS = {f"n{i}": f"10.0.0.{i}:1" for i in (1, 2, 3)}
LATER = Configuration({"n1": "a:1", "n2": "b:1"}, {"n4": "d:1"})
MEGABYTE = 1 << 20


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A member that holds the entries 2 to 4 of term 3, with a later configuration."""
    journal = DurableJournal(tmp_path / "journal", "c", "n1", MEGABYTE)
    journal.setCurrentTerm(5, "n2")
    for index, command in enumerate((encode_batch(700, [b"x"]), encode_configuration(LATER), b"\x01"), 2):
        journal.add(command, index, 3)
    journal.flush()
    journal._destroy()
    return tmp_path


def survivor(folder: Path, node: str = "n1") -> Survivor:
    return Survivor(folder, "c", node, FOUNDERS)


def reopened(folder: Path) -> DurableJournal:
    journal = DurableJournal(folder / "journal", "c", "n1", MEGABYTE)
    journal._destroy()
    return journal


def test_it_becomes_the_only_voter_after_its_last_entry(folder: Path) -> None:
    with closing(survivor(folder)) as one:
        assert (one.log.term, one.log.index, one.log.time_ms) == (3, 4, 700)
        one.continue_alone(lambda others: [name.encode() for name in others])
    journal = reopened(folder)
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (6, "n1")
    configuration, removals = journal[-2], journal[-1]
    assert decode_configuration(configuration) == LoggedConfiguration(5, 6, Configuration({"n1": "a:1"}, {}))
    assert decode_batch(removals) == (700, [b"n2", b"n4"]), "the ledger's time stands still"
    assert not journal.newcomer.active
    with closing(survivor(folder)) as again, pytest.raises(NotASurvivor, match="only member already"):
        again.continue_alone(lambda _: [])


def test_a_snapshot_beyond_the_log_replaces_it(folder: Path) -> None:
    meta = Meta(
        cluster_id="c",
        index=9,
        term=4,
        time_ms=900,
        configuration=LoggedConfiguration(2, 1, Configuration(FOUNDERS)),
    )
    SnapshotStore(folder / "snapshots", "c").write(meta, [b"state"])
    with closing(survivor(folder)) as one:
        assert (one.log.term, one.log.index, one.log.time_ms, one.log.members) == (4, 9, 900, FOUNDERS)
        one.continue_alone(lambda _: [])
    assert [entry[1:] for entry in reopened(folder)[:]] == [(9, 4), (10, 6), (11, 6)]


def test_who_cannot_continue_changes_nothing(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(NotASurvivor, match="has never run here"):
        survivor(tmp_path / "elsewhere")
    before = reopened(folder)[:]
    with closing(survivor(folder)) as one:
        one._id = "n3"
        with pytest.raises(NotASurvivor, match="n3 is not a member"):
            one.continue_alone(lambda _: [])
    assert reopened(folder)[:] == before
