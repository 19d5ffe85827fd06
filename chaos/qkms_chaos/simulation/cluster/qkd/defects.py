"""Rewrites the responses of `qkms-kme` into those of a defective KME. Only directed cases use defects."""

import base64
from collections.abc import Callable

import msgspec

from qkms_chaos.simulation.cluster.qkd.site import Condition, Site
from qkms_qkd.serving.messages import Response, encode_response

WRONG_LENGTH: Condition = ("wrong length", "")
"""Every key lacks its last byte."""
WRONG_KEY: Condition = ("wrong key", "")
"""Every collected key has one bit flipped."""
OLD_KEYS: Condition = ("old keys", "")
"""Every draw and collection gets the last response from before the defect."""
HTML: Condition = ("html", "")
ERROR_500: Condition = ("error 500", "")


class Defects:
    """The defects of all KMEs. Those that change keys need ETSI GS QKD 014."""

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], Response] = {}

    def apply(self, site: Site, operation: str, path: str, response: Response) -> Response:
        """Returns what the KME of `site` sends instead of `response`."""
        has = site.conditions.get
        if has(HTML):
            return Response(200, b"<html><h1>It works!</h1></html>", headers={"Content-Type": "text/html"})
        if has(ERROR_500):
            return Response(500, b'{"detail": "internal error"}')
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


def _change_keys(response: Response, change: Callable[[bytes], bytes]) -> Response:
    container = msgspec.json.decode(response.body)
    for entry in container["keys"]:
        entry["key"] = base64.b64encode(change(base64.b64decode(entry["key"]))).decode()
    return encode_response(container)
