"""Keeps a page's view in its address, so that a reload, the Back button and a copied link show the same."""

import json
from collections.abc import Iterable, Mapping
from urllib.parse import urlencode

from nicegui import Client, ui

_MAX_DIGITS = 6
_KEEP_VIEW = """<script>{
  const key = () => 'scroll ' + location.href;
  const isReturn = performance.getEntriesByType('navigation')[0]?.type !== 'navigate';
  let wanted = isReturn ? Number(sessionStorage.getItem(key())) : 0;
  let isLeaving = false;
  const save = () => wanted || isLeaving || sessionStorage.setItem(key(), scrollY);
  const release = () => wanted = 0;
  history.scrollRestoration = 'manual';
  for (const name of ['scroll', 'pagehide']) addEventListener(name, save);
  for (const name of ['wheel', 'keydown', 'pointerdown']) addEventListener(name, release);
  setTimeout(release, 20000);
  const restore = () => wanted && scrollTo(0, wanted);
  addEventListener('DOMContentLoaded', () => new ResizeObserver(restore).observe(document.body));
  addEventListener('popstate', () => { isLeaving = true; location.reload() });
}</script>"""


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


def keep_view() -> None:
    """Makes Reload, Back and Forward show the current page as it was.

    The page draws itself anew if only its query changes. It also restores its scroll position itself, because it
    is still empty when the browser would do that.
    """
    ui.add_head_html(_KEEP_VIEW)
