"""What a KME says of a pair whose keys take several disjoint routes."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from qkms_qkd.kme.config.network_sections import NetworkSection
from qkms_qkd.kme.messages.relay import RouteState
from qkms_qkd.kme.network.relaying import NoRouteError, Relaying

STORED = {"kme-2": 30, "kme-4": 20}


class Ring:
    """The carrier of kme-1 in the ring 1 - 2 - 3 and 1 - 4 - 3."""

    async def route_state(self, route: Sequence[str], within_s: float) -> RouteState:
        stored = STORED[route[1]]
        return RouteState(stored, stored > 0, 0.03, 100.0 * stored, (route[0], route[1]))


def relaying(disjoint_routes: int) -> Relaying:
    links = [SimpleNamespace(peer="kme-2"), SimpleNamespace(peer="kme-4")]
    settings: Any = SimpleNamespace(kme=SimpleNamespace(id="kme-1"), links=links)
    network = NetworkSection(links=[("kme-2", "kme-3"), ("kme-3", "kme-4")], disjoint_routes=disjoint_routes)
    forwarder: Any = Ring()
    unused: Any = None
    return Relaying(settings, network, forwarder, unused, unused)


async def test_the_weakest_of_all_routes_counts() -> None:
    relays, reach = await relaying(2).route_status("kme-3")
    assert relays == ["kme-2", "kme-4"]
    assert (reach.stored, reach.skr_bps) == (20, 2000.0)


async def test_a_pair_without_enough_routes_has_no_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(STORED, "kme-2", 0)
    relays, reach = await relaying(1).route_status("kme-3")
    assert (relays, reach.stored) == (["kme-4"], 20)
    with pytest.raises(NoRouteError):
        await relaying(2).route_status("kme-3")
