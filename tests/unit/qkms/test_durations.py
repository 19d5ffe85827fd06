"""The parser of durations, and durations in words."""

import pytest

from qkms.durations import describe_duration, parse_duration

DAY = 86_400


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90s", 90),
        ("250ms", 0.25),
        ("1m500ms", 60.5),
        ("1h30m", 5_400),
        ("1h 30m\r\n", 5_400),
        ("720h0m0s", 30 * DAY),
        (".5h", 1_800),
        ("1w2d3h4m5s", 9 * DAY + 11_045),
        ("1y", 365 * DAY),
        ("P30D", 30 * DAY),
        ("P1Y2W", 379 * DAY),
        ("P1DT1H30M", DAY + 5_400),
        ("0d", 0),
        ("7", 7),
        ("1e3", 1_000),
        ("86_400", DAY),
    ],
)
def test_duration_is_parsed(text, seconds):
    assert parse_duration(text) == seconds


def test_bare_number_has_the_unit_of_its_option():
    assert [parse_duration(text, "d") for text in ("30", "P30D", "12h")] == [30, 30, 0.5]


@pytest.mark.parametrize(
    "text", ["", "P", "PT", "d", "30m1h", "1h30", "1,5h", "P1H", "-1d", "-1", "nan", "inf", "9" * 400 + "w"]
)
def test_invalid_duration_is_refused(text):
    with pytest.raises(ValueError, match=r"such as 90s|too long"):
        parse_duration(text)


@pytest.mark.parametrize("text", ["1M", "P3M", "P1Y6M", "6mo", "6 months"])
def test_months_are_not_taken_for_minutes(text):
    with pytest.raises(ValueError, match="give days"):
        parse_duration(text)


@pytest.mark.parametrize(
    ("seconds", "words"),
    [(0, "0 seconds"), (60.1, "1 minute 0.1 seconds"), (5_400, "1 hour 30 minutes"), (372 * DAY, "1 year 7 days")],
)
def test_duration_in_words(seconds, words):
    assert describe_duration(seconds) == words
