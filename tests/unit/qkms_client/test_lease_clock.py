"""The clock of leases counts a suspend, and never goes back."""

from qkms_client.flows.crypto.lease_book import LeaseBook


def read(*readings):
    """Each reading has the monotonic time and the wall clock's."""
    book = LeaseBook()
    return [book.read_clock(*each) for each in readings]


def test_a_wall_clock_that_is_set_back_extends_no_lease_and_hides_no_later_suspend():
    assert read((10, 5_000), (11, 5_001.01), (12, 1_000), (13, 1_061), (14, 1_062)) == [10, 11, 12, 73, 74]


def test_a_wall_clock_that_is_set_back_does_not_cancel_a_suspend_that_was_counted():
    assert read((10, 5_000), (11, 5_601), (12, 5_002), (13, 1_000), (14, 1_001)) == [10, 611, 612, 613, 614]
