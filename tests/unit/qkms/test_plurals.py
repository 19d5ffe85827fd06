"""Words agree with their numbers."""

from qkms.plurals import count_of, pluralise


def test_only_one_takes_the_singular():
    assert [count_of(number, "day") for number in (0, 1, 1.5, 2)] == ["0 days", "1 day", "1.5 days", "2 days"]


def test_an_irregular_plural_is_given():
    assert count_of(2, "history", "histories") == "2 histories"
    assert [pluralise(number, "has", "have") for number in (1, 2)] == ["has", "have"]


def test_the_number_can_be_formatted():
    assert count_of(1000, "record", spec=",") == "1,000 records"
    assert count_of(1.0, "second", spec="g") == "1 second"
