"""Rewrites the responses of `qkms-kme` into those of a defective KME. Only directed cases use defects."""

import base64
from collections.abc import Callable, Iterable

import msgspec

from qkms_chaos.simulation.cluster.qkd.site import Condition, Site
from qkms_qkd.serving.messages import Response, encode_response, refusal

WRONG_LENGTH: Condition = ("wrong length", "")
"""Every key lacks its last byte."""
WRONG_KEY: Condition = ("wrong key", "")
"""Every collected key has one bit flipped."""
OLD_KEYS: Condition = ("old keys", "")
"""Every draw and collection gets the last response from before the defect."""
HTML: Condition = ("html", "")
ERROR_500: Condition = ("error 500", "")
DRAWS_FAIL: Condition = ("draws fail", "")
"""The status is good, but the KME serves no master, like the slave's end of a one-way pair."""
LATE_KEYS: Condition = ("late keys", "")
"""A key can be collected only `LATE_S` after it was drawn."""
LATE_S = 3.5
ZERO_QBER: Condition = ("zero qber", "")
"""The QBER is 0, as before a device's first block."""
NO_QBER: Condition = ("no qber", "")
"""Only the other end reports the QBER."""
NOISY_CUT: Condition = ("noisy cut", "")
"""While a link is down, its QBER is that of the detectors' noise."""


class Defects:
    """The defects of all KMEs. Those that change keys or the status need ETSI GS QKD 014."""

    def __init__(self) -> None:
        self._drawn_s: dict[str, float] = {}
        self._last: dict[tuple[str, str], Response] = {}

    def note_draw(self, key_ids: Iterable[str], now_s: float) -> None:
        """Records when keys were drawn."""
        self._drawn_s |= dict.fromkeys(key_ids, now_s)

    def refuse(self, site: Site, operation: str, key_ids: Iterable[str], now_s: float) -> Response | None:
        """Returns the response to a request that the KME of `site` does not act on. `key_ids`: those it names."""
        if operation == "draw" and site.conditions.get(DRAWS_FAIL):
            return refusal(500, "Internal Server Error")
        if site.conditions.get(LATE_KEYS) and any(now_s < self._drawn_s[key_id] + LATE_S for key_id in key_ids):
            return refusal(400, "key not found")
        return None

    def apply(self, site: Site, operation: str, path: str, response: Response) -> Response:
        """Returns what the KME of `site` sends instead of `response`."""
        has = site.conditions.get
        if has(HTML):
            return Response(200, b"<html><h1>It works!</h1></html>", headers={"Content-Type": "text/html"})
        if has(ERROR_500):
            return Response(500, b'{"detail": "internal error"}')
        has_figures = response.status == 200 and operation in ("status", "gauge")
        if has_figures and any(map(has, (ZERO_QBER, NO_QBER, NOISY_CUT))):
            return _change_qber(site, response, is_gauge=operation == "gauge")
        if response.status != 200 or operation not in ("draw", "collect"):
            return response
        if has(OLD_KEYS):
            return self._last.setdefault((site.name, path), response)
        self._last[site.name, path] = response
        if has(WRONG_LENGTH):
            return _change_keys(response, lambda key: key[:-1])
        if has(WRONG_KEY) and operation == "collect":
            return _change_keys(response, lambda key: bytes([key[0] ^ 1]) + key[1:])
        return response


def _change_qber(site: Site, response: Response, *, is_gauge: bool) -> Response:
    status = msgspec.json.decode(response.body)
    has = site.conditions.get
    figures = status if is_gauge else status.get("status_extension", {})
    if has(NO_QBER) or has(ZERO_QBER):
        figures["qber"] = None if has(NO_QBER) and not is_gauge else 0
    elif figures.get("link_state") == "down":
        figures["qber"] = 0.5
    return encode_response(status)


def _change_keys(response: Response, change: Callable[[bytes], bytes]) -> Response:
    container = msgspec.json.decode(response.body)
    for entry in container["keys"]:
        entry["key"] = base64.b64encode(change(base64.b64decode(entry["key"]))).decode()
    return encode_response(container)
