"""Whether policies cover a flow, compared with a test of every packet."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from qkms_client.agent.flows import ANY_PORT, Flow, is_covered, parse_flows

RANGES = st.sampled_from([range(1), range(1, 2), range(2), range(3), range(1, 3)])
FLOWS = st.builds(Flow, st.just(range(1)), RANGES, RANGES, RANGES, st.just(range(1)), RANGES)


@given(FLOWS, st.lists(FLOWS, max_size=12))
def test_a_flow_is_covered_if_each_of_its_packets_is(flow, covers):
    covered = {packet for cover in covers for packet in product(*cover)}
    assert is_covered(flow, covers) == covered.issuperset(product(*flow))


def test_ports_that_cannot_be_read_cover_nothing_and_need_everything():
    pair = "10.1.0.0/16", "10.2.0.0/16[icmp/8]"
    assert parse_flows(*pair) == []
    assert [flow.destination_ports for flow in parse_flows(*pair, widen=True)] == [ANY_PORT]


def test_selectors_that_no_packet_matches_give_no_flow():
    assert parse_flows("10.1.0.0/16", "fd00::/64") == []
    assert parse_flows("10.1.0.0/16[6]", "10.2.0.0/16[17]") == []
