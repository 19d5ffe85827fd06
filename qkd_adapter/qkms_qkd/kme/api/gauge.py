"""Serves the figures of a link apart from the key delivery API, as the management interface of a device does."""

import msgspec

from qkms_qkd.serving.messages import Api, Request, Response, Route
from qkms_qkd.serving.sae_api import ETSI014
from qkms_qkd.serving.supply import Caller, Supply


async def _read(supply: Supply, caller: Caller, request: Request) -> Response:
    status = await supply.status(caller, request.name)
    # Like a real gauge, it shows 0 while it measures nothing.
    figures = {name: value or 0 for name, value in (status.extension or {}).items()}
    return Response(200, msgspec.json.encode({"qber": 0, "skr_bps": 0, "link_state": "up"} | figures))


GAUGE = Api("gauge", (Route("gauge", ("GET",), "/gauge/{name}", _read),), ETSI014.not_named, ETSI014.unavailable)
"""`name` is the SAE at the other end. The supply must have all its extensions."""
