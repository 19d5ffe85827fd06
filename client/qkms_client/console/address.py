"""Keeps a page's view in its address, so that a reload, the Back button and a copied link show the same."""

import json
from collections.abc import Iterable, Mapping
from urllib.parse import urlencode

from nicegui import Client, ui

_MAX_DIGITS = 6


class Address:
    """The query of one open page. Anybody can edit it, so an invalid value counts as a missing one."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._values = dict(client.request.query_params)

    def get(self, name: str, default: str = "") -> str:
        """Returns a text."""
        return self._values.get(name, default)

    def get_number(self, name: str, default: int = 1) -> int:
        """Returns a number from 1 on."""
        text = self.get(name)
        return max(1, int(text)) if text.isdecimal() and len(text) <= _MAX_DIGITS else default

    def choose[T](self, name: str, options: Iterable[T]) -> T:
        """Returns the option that the address names, or else the first one."""
        known = list(options)
        return next((option for option in known if str(option) == self.get(name)), known[0])

    def update(self, values: Mapping[str, object], *, replaces: bool = False) -> None:
        """Changes these values, and removes the empty ones. With `replaces`, Back skips the previous address."""
        changed = {name: str(value) for name, value in (self._values | dict(values)).items() if value}
        if changed != self._values:
            self._values = changed
            query = json.dumps(f"?{urlencode(changed)}" if changed else "")
            method = "replaceState" if replaces else "pushState"
            self._client.run_javascript(f"history.{method}(null, '', location.pathname + {query})")


def get_address() -> Address:
    """Returns the address of the current page."""
    client = ui.context.client
    address: Address = client.storage.setdefault("address", Address(client))
    return address


def reload_on_back() -> None:
    """Makes the current page draw itself anew when Back or Forward changes only its query."""
    ui.add_head_html("<script>addEventListener('popstate', () => location.reload())</script>")
