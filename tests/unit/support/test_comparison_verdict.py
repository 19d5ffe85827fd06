"""The rule by which `make compare` fails a row."""

import pytest

from release_comparison.verdict import Result, Verdict, is_worse, judge

SOUND = Result(100, 0, 0.1)
LOSING = Result(99, 1, 0.1)
NOTHING = Result(0, 6, 0.0)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        pytest.param(SOUND, LOSING, True, id="one loss against none"),
        pytest.param(Result(1, 9, 1.0), NOTHING, True, id="nothing against little"),
        pytest.param(Result(99, 1, 0.1), Result(80, 20, 0.1), True, id="many losses against few"),
        pytest.param(Result(3, 1, 1.0), Result(1, 1, 1.0), False, id="one loss each"),
        pytest.param(Result(60, 40, 0.1), Result(55, 45, 0.1), False, id="both overloaded alike"),
        pytest.param(SOUND, Result(100, 0, 0.16), True, id="over half as slow again"),
        pytest.param(SOUND, Result(100, 0, 0.14), False, id="under half as slow again"),
        pytest.param(Result(100, 0, 0.002), Result(100, 0, 0.01), False, id="slower within the noise"),
        pytest.param(Result(50, 50, 0.1), Result(100, 0, 3.0), False, id="slower because it loses none"),
        pytest.param(NOTHING, SOUND, False, id="repaired"),
    ],
)
def test_a_run_is_worse_if_it_loses_more_calls_or_takes_half_as_long_again(old, new, expected):
    assert is_worse(old, new) is expected


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ([], None),
        ([SOUND], Verdict.PASSED),
        ([LOSING, LOSING], None),
        ([LOSING, SOUND], None),
        ([LOSING, SOUND, SOUND], Verdict.PASSED),
        ([LOSING, LOSING, LOSING], Verdict.FAILED),
        ([LOSING, SOUND, LOSING, LOSING], Verdict.FAILED),
    ],
)
def test_a_row_fails_only_if_it_is_worse_repeatedly(runs, expected):
    assert judge([(SOUND, run) for run in runs]) is expected


def test_a_row_in_which_nothing_completes_does_not_pass():
    assert judge([(NOTHING, NOTHING)]) is Verdict.NO_EVIDENCE
