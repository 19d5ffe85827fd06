"""Replaces a KME's listener for SAEs: routes requests to the real handlers, and records the keys that pass."""

import asyncio
import base64
from collections.abc import Sequence
from urllib.parse import unquote

import msgspec

from qkms_chaos.simulation.cluster.qkd.defects import Defects
from qkms_chaos.simulation.cluster.qkd.key_log import KeyLog
from qkms_chaos.simulation.cluster.qkd.plan import QkdPlan
from qkms_chaos.simulation.cluster.qkd.quirks import apply_quirks
from qkms_chaos.simulation.cluster.qkd.site import Site
from qkms_chaos.simulation.cluster.qkd.wire import Wire
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_qkd.etsi014.messages import KeyContainer, KeyIds
from qkms_qkd.kme.api.gauge import GAUGE
from qkms_qkd.serving.messages import Request, Response, Route
from qkms_qkd.serving.sae_api import ETSI014
from qkms_qkd.serving.skip_api import SKIP
from qkms_qkd.skip import messages as skip

_Keys = list[tuple[str, bytes]]


class Frontend:
    """The SAE APIs of all KMEs, in the protocol and with the quirks of `plan`."""

    def __init__(self, runtime: Runtime, plan: QkdPlan, wire: Wire, key_log: KeyLog) -> None:
        self._runtime = runtime
        self._plan = plan
        self._wire = wire
        self._key_log = key_log
        self._api = SKIP if plan.protocol == "skip" else ETSI014
        self._rng = runtime.make_rng("kme delays")
        self._defects = Defects()

    async def send(
        self, node: str, site: Site, method: str, path: str, query: Sequence[tuple[str, str]], body: bytes
    ) -> Response:
        """Sends a request from a node to its KME. Hangs and raises like `Wire.exchange`."""
        route, name = self._find_route(method, path)
        operation = "status" if route.operation == "capabilities" else route.operation
        request = Request(method, path, name, query, body)
        response, keys = await self._wire.exchange(
            node, site, operation, lambda: self._handle(node, site, route, request)
        )
        self._key_log.record_arrival(node, keys, self._runtime.now)
        return response

    def _find_route(self, method: str, path: str) -> tuple[Route, str]:
        for route in (*self._api.routes, *GAUGE.routes):
            before, parameter, after = route.path.partition("{name}")
            matches = path.startswith(before) and path.endswith(after) if parameter else path == before
            if matches and method in route.methods:
                return route, unquote(path.removeprefix(before).removesuffix(after))
        raise AssertionError(f"no KME serves {method} {path}")

    async def _handle(self, node: str, site: Site, route: Route, request: Request) -> tuple[Response, _Keys]:
        kme = site.kme
        caller = kme.delivery.caller({"subject": [[("commonName", node)]]})
        assert caller is not None
        may_repeat = kme.switches.faults.redeliver
        named = self._list_named_keys(request) if route.operation == "collect" else []
        if refused := self._defects.refuse(site, route.operation, named, self._runtime.now):
            return refused, []
        response = await self._api.handle(
            route, kme.delivery if route.operation == "gauge" else kme.supply, caller, request
        )
        keys: _Keys = []
        if response.status == 200 and route.operation in ("draw", "collect"):
            keys = self._read_keys(response)
            other = dict(request.query).get("remoteSystemID", request.name)
            if route.operation == "draw":
                self._record_draw(site, node, other, keys, may_repeat)
                self._defects.note_draw((key_id for key_id, _ in keys), self._runtime.now)
            else:
                self._key_log.record_collection(other, node, keys, may_repeat)
        is_spent = not keys and any(map(self._key_log.was_collected, named))
        if is_spent:
            self._runtime.reach("a KME is asked for a spent key")
        if self._plan.delay_s:
            await asyncio.sleep(self._rng.uniform(0, self._plan.delay_s))
        response = apply_quirks(
            self._plan, route.operation, response, is_spent, self._count_uncollected(node, request.name)
        )
        sent = self._defects.apply(site, route.operation, request.path, response)
        return sent, keys if sent is response else []

    def _count_uncollected(self, node: str, peer: str) -> int:
        log = self._key_log
        deliveries = log.deliveries if self._plan.key_count == "uncollected" else {}
        own = (key_id for key_id, each in deliveries.items() if {each.master, each.slave} == {node, peer})
        return sum(not log.was_collected(key_id) for key_id in own)

    def _record_draw(self, site: Site, master: str, slave: str, keys: _Keys, may_repeat: bool) -> None:
        if any(key_id in self._key_log.deliveries for key_id, _ in keys):
            self._runtime.reach("a KME delivers a key again")
        self._key_log.record_draw(master, slave, (site.name, site.kme_of[slave]), keys, may_repeat)

    def _read_keys(self, response: Response) -> _Keys:
        if self._api is SKIP:
            one = msgspec.json.decode(response.body, type=skip.Key)
            return [(one.keyId, bytes.fromhex(one.key))]
        container = msgspec.json.decode(response.body, type=KeyContainer)
        return [(key.key_ID, base64.b64decode(key.key)) for key in container.keys]

    def _list_named_keys(self, request: Request) -> list[str]:
        if self._api is SKIP:
            return [request.name]
        return [each.key_ID for each in msgspec.json.decode(request.body, type=KeyIds).key_IDs]
