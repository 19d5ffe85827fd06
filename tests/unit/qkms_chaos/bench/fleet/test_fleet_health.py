"""When a fleet counts as well."""

from collections import Counter

from qkms_chaos.bench.fleet.health import Course, Tally, add_up


def tally(served, succeeded=0, failed=0, lag_s=0.0):
    return Tally(served, succeeded, Counter(Unavailable=failed), lag_s=lag_s)


def test_a_fleet_without_failures_is_not_well_until_99_percent_are_served():
    course = Course(200)
    course.add(1, tally(197, succeeded=500))
    assert (course.is_well, course.served_after_s) == (False, None)
    course.add(2, tally(198, succeeded=500))
    course.add(3, tally(200, succeeded=500))
    assert (course.is_well, course.served_after_s) == (True, 2)


def test_failures_count_for_ten_seconds():
    course = Course(100)
    course.add(1, tally(100, failed=50))
    for second in range(2, 11):
        course.add(second, tally(100, succeeded=30))
        assert not course.is_well
    course.add(11, tally(100, succeeded=30, failed=3))
    assert course.is_well
    course.add(12, tally(100, succeeded=30, failed=1))
    assert not course.is_well
    assert (course.total.failed, course.total.served) == (54, 100)


def test_the_counts_of_processes_add_up_and_the_longest_lag_counts():
    assert add_up([tally(1, 2, 3, 0.5), tally(10, 20, 30, 0.25)]) == tally(11, 22, 33, 0.5)
