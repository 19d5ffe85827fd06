"""Finds the routes that a path can mean. Pure.

A mount has any number of parts, so a path can have several readings: `a/sign/sign/k` signs with the key `k` of the
mount `a/sign`, or with the key `sign` of the mount `a`. The mounts that exist decide. Paths are never normalized,
so a key has no second spelling.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from qkms.key_ids import is_mount
from qkms_node.frontends.vault.routes import MOUNT, Route

MAX_PARTS = 72

Match = tuple[Route, dict[str, Any]]
"""A route, and the parameters of the path."""


class Router:
    """An index of routes."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._general: list[Route] = []
        self._by_word: defaultdict[str, list[Route]] = defaultdict(list)
        for route in routes:
            if route.path.startswith(MOUNT):
                self._by_word[route.path.removeprefix(MOUNT).replace("[", "/").partition("/")[0]].append(route)
            else:
                self._general.append(route)

    def match(self, path: str) -> dict[str, list[Match]]:
        """The matches by mount, the shortest first. Those of `sys/` and `auth/` have the empty mount."""
        if path.startswith(("sys/", "auth/")):
            return {"": matches} if (matches := _match(self._general, path)) else {}
        parts, readings = path.split("/", MAX_PARTS), {}
        for place in range(1, len(parts)):
            if routes := self._by_word.get(parts[place]):
                mount = "/".join(parts[:place])
                if is_mount(mount) and (matches := _match(routes, MOUNT + path[len(mount) + 1 :])):
                    readings[mount] = matches
        return readings


def _match(routes: list[Route], path: str) -> list[Match]:
    return [(route, found.groupdict()) for route in routes if (found := route.pattern.fullmatch(path))]
