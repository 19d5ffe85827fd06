"""Backlog trials: breaches of the promise, summaries, and the size of a write."""

from dataclasses import replace

import pytest

from qkms_chaos.scenarios.measured import spread
from qkms_chaos.workload.backlog import BACKLOG_BYTES, Trial, largest_labels
from qkms_node.api.convert.fields import labels
from qkms_node.errors import QkmsError

GOOD = Trial("node-1", "the leader", 1.9, BACKLOG_BYTES, 300, 4.9)


def test_a_good_trial_breaks_nothing() -> None:
    assert GOOD.breaches() == []


@pytest.mark.parametrize(
    ("trial", "words"),
    [
        (replace(GOOD, first_write_s=2.1), "first write accepted after 2.10 s"),
        (replace(GOOD, first_write_s=None), "more than the time limit"),
        (replace(GOOD, backlog_bytes=BACKLOG_BYTES - 1), "only 9,999,999 bytes"),
        (replace(GOOD, behind=0), "it was not cut off"),
        (replace(GOOD, caught_up_s=5.1), "reached the same state after 5.10 s"),
        (replace(GOOD, caught_up_s=None), "more than the time limit"),
    ],
)
def test_a_broken_promise_is_described(trial: Trial, words: str) -> None:
    [breach] = trial.breaches()
    assert breach.startswith("node-1, the leader, was cut off: ")
    assert words in breach


def test_times_are_summarised() -> None:
    assert spread([float(n) for n in range(1, 31)]) == "p50 16.00, p95 29.00, max 30.00"
    assert spread([1.0, None]) == "p50 inf, p95 inf, max inf"
    assert spread([]) == "none"


def test_labels_have_the_maximum_size() -> None:
    largest = largest_labels(0)
    assert labels(largest) == dict(sorted(largest.items()))
    assert largest != largest_labels(1)
    longer = {name + "a": value for name, value in largest.items()}
    with pytest.raises(QkmsError):
        labels(longer)
