"""Finds the routes that a path can mean.

A mount has any number of parts, so a path can have several readings: `a/sign/sign/k` signs with the key `k` of the
mount `a/sign`, or with the key `sign` of the mount `a`. The mounts that exist decide. A path is cleaned before
anything reads it, so policies and the audit log see one spelling of each key.
"""

import posixpath
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from qkms.key_ids import is_mount
from qkms_node.frontends.vault.routes import MOUNT, Route

MAX_PARTS = 72
CACHED_PATHS = 1_024
CACHED_CHARACTERS = 256

Match = tuple[Route, dict[str, Any]]
"""A route, and the parameters of the path."""


def clean_path(path: str) -> str:
    """The path below `/v1/`. As at Vault, repeated and final slashes, `.` and `..` are resolved first."""
    if path.startswith("/v1/") and "//" not in path and "/." not in path and path[-1] != "/":
        return path[4:]
    return posixpath.normpath(f"/{path.lstrip('/')}").removeprefix("/v1/")


class Router:
    """An index of routes."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._recent: dict[str, dict[str, list[Match]]] = {}
        self._general: list[Route] = []
        self._by_word: defaultdict[str, list[Route]] = defaultdict(list)
        for route in routes:
            if route.path.startswith(MOUNT):
                self._by_word[route.path.removeprefix(MOUNT).replace("[", "/").partition("/")[0]].append(route)
            else:
                self._general.append(route)

    def match(self, path: str) -> dict[str, list[Match]]:
        """The matches by mount, the shortest first. Those of `sys/` and `auth/` have the empty mount.

        Do not change the result: other requests for the path get the same one.
        """
        if (readings := self._recent.get(path)) is not None:
            return readings
        if path.startswith(("sys/", "auth/")):  # not cached, because such a path may hold a token
            return {"": matches} if (matches := _match(self._general, path)) else {}
        readings = self._match_mounts(path)
        if len(path) <= CACHED_CHARACTERS and len(readings) == 1:
            if len(self._recent) >= CACHED_PATHS:
                self._recent.clear()
            self._recent[path] = readings
        return readings

    def _match_mounts(self, path: str) -> dict[str, list[Match]]:
        parts = path.split("/", MAX_PARTS)
        readings = {}
        for place in range(1, len(parts)):
            if routes := self._by_word.get(parts[place]):
                mount = "/".join(parts[:place])
                if is_mount(mount) and (matches := _match(routes, MOUNT + path[len(mount) + 1 :])):
                    readings[mount] = matches
        return readings


def _match(routes: list[Route], path: str) -> list[Match]:
    return [(route, found.groupdict()) for route in routes if (found := route.pattern.fullmatch(path))]
