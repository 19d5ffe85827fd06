"""The explorer finds a planted fault, but no breach in a sample or in the sequences that once failed."""

import pytest
from click.testing import CliRunner

from qkms_chaos.simulation.cluster.explorer.command import explore
from qkms_chaos.simulation.cluster.explorer.search import Sequence, play
from qkms_node.ledger.roots.records import ExposureRecord
from qkms_node.service.cluster import roster
from qkms_node.service.root_epochs import seeder

pytestmark = [pytest.mark.node, pytest.mark.slow]

WITHOUT_HEIR = ["witness lose:2 remove:1", "passphrase wipe:2 remove:1"]
SAME_ID = "three rotate remove:3 add:3"


def play_words(words):
    start, *steps = words.split()
    return play(Sequence(start, tuple(steps)))


def test_a_sample_of_all_sequences_ends_in_a_healthy_cluster():
    result = CliRunner().invoke(explore, ["--depth", "3", "--limit", "5", "--workers", "1"])
    assert result.exit_code == 0, result.output
    assert "0 of 25 sequences failed" in result.output


@pytest.mark.parametrize("words", [*WITHOUT_HEIR, "witness stop:3 remove:2 add:2"])
def test_a_harmful_step_is_refused_and_the_cluster_recovers(words):
    outcome = play_words(words)
    assert (outcome.breach, outcome.refused, outcome.remedy) == (None, words.split()[-1:], "")


@pytest.mark.parametrize("words", ["elected lose:2", "elected lose:1", "qkd remove:2", "qkd lose:1", SAME_ID])
def test_a_sequence_that_once_failed_ends_in_a_healthy_cluster(words):
    assert play_words(words).breach is None


@pytest.mark.parametrize("words", WITHOUT_HEIR)
def test_an_unchecked_removal_is_found(monkeypatch, words):
    monkeypatch.setattr(roster, "require_heirs", lambda *_: ())
    assert play_words(words).breach.invariant == "recovers"


def test_a_staged_root_that_outlives_a_removal_is_found(monkeypatch):
    monkeypatch.setattr(seeder, "get_exposure", lambda _: ExposureRecord())
    assert play_words(SAME_ID).breach.invariant == "removal-ends-access"


@pytest.mark.parametrize("words", ["nowhere", "--timeline", "witness remove", "witness remove:9", "witness fly:1"])
def test_an_unknown_start_or_step_is_a_usage_error(words):
    assert CliRunner().invoke(explore, words.split()).exit_code == 2
