"""Each way in which a tunnel's traffic could leave in clear is found by itself, from what strongSwan lists."""

from types import SimpleNamespace

import pytest

from qkms_client.agent import xfrm
from qkms_client.agent.flows import parse_flows
from qkms_client.agent.ipsec_leaks import describe_leak

HERE, THERE = "10.1.0.0/16", "10.2.0.0/16"
HALF = "10.2.0.0/17"


def select(remote, **more):
    return {"local-ts": [HERE.encode()], "remote-ts": [remote.encode()], **more}


def in_kernel(remote, priority=100, *, holds=True):
    return xfrm.Policy(*parse_flows(HERE, remote), priority, holds)


WHOLE = (in_kernel(THERE),)


@pytest.fixture
def check(monkeypatch):
    def describe(remote=THERE, *, drops=(THERE,), passes=(), kernel=WHOLE, exempt=()):
        def list_policies(kinds):
            listed = passes if "pass" in kinds else [(b"drop", each) for each in drops]
            return [{"name": select(each, child=child)} for child, each in listed]

        monkeypatch.setattr(xfrm, "list_policies", lambda: list(kernel))
        routes = [("disable_xfrm", *parse_flows(HERE, each)) for each in exempt]
        monkeypatch.setattr(xfrm, "list_exempt_routes", lambda: routes)
        session = SimpleNamespace(list_policies=list_policies, get_pools=dict, stats=lambda: {"plugins": []})
        children = {"net": select(remote, mode=b"TUNNEL")}
        return describe_leak(session, "west", {"children": children, "local_addrs": [], "remote_addrs": []})

    return describe


@pytest.mark.parametrize("remote", [THERE, f"{THERE}[tcp/443]", f"{THERE}[icmp/8]"])
def test_every_selector_needs_a_lasting_policy_and_one_in_the_kernel(check, remote):
    assert check(remote) == ""
    assert "no trap or drop policy" in check(remote, drops=[HALF])
    assert "the kernel has no policy" in check(remote, kernel=[in_kernel(HALF)])


def test_a_policy_that_lets_packets_pass_holds_nothing_back(check):
    assert "the kernel has no policy" in check(kernel=[in_kernel(THERE, holds=False)], passes=[(b"mine", THERE)])


@pytest.mark.parametrize(("priority", "leaks"), [(99, True), (100, True), (101, False)])
def test_a_passing_policy_leaks_unless_it_comes_later_or_is_intended(check, priority, leaks):
    kernel = [in_kernel(THERE), in_kernel(HALF, priority, holds=False)]
    assert (f"a policy of priority {priority}" in check(kernel=kernel)) == leaks
    assert check(kernel=kernel, passes=[(b"mine", HALF)]) == ""


def test_an_exempt_route_or_the_plugin_leaks_unless_all_of_that_is_intended(check):
    quarter = (b"mine", "10.2.0.0/18")
    plugin = (b"Bypass LAN 10.2.0.0/17", HALF)
    assert "disable_xfrm lets" in check(exempt=[HALF], passes=[quarter])
    assert "bypass-lan lets" in check(passes=[plugin, quarter])
    assert check(exempt=[HALF], passes=[plugin, (b"mine", HALF)]) == ""
