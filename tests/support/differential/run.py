"""A Vault server and a node side by side, and the comparison of their responses."""

import json
import random
import re
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import httpx

from other_servers.other_programs import QUIET, program
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient
from qkms_node.frontends.vault.api import DECLARATIONS, ROUTES
from qkms_node.frontends.vault.router import Router

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGES = [*DOCS.glob("integrations/vault*.md"), DOCS / "reference/transit.md"]
_UNRECOGNIZED = re.compile(r"Endpoint ignored these unrecognized parameters: \[(.*)\]")


@contextmanager
def vault_server(folder):
    """Yields the options of an httpx client for a new development server with the transit engine."""
    [port] = free_ports(1)
    flags = "-dev", "-dev-no-store-token", "-dev-root-token-id=root", f"-dev-listen-address=127.0.0.1:{port}"
    environment = {"HOME": str(folder), **QUIET}
    process = Process("vault", [program("vault"), "server", *flags], folder / "vault.log", environment)
    options = {
        "base_url": f"http://127.0.0.1:{port}/v1/",
        "headers": {"X-Vault-Token": "root"},
        "timeout": patient(60),
        "trust_env": False,
    }

    def mount():
        try:
            with httpx.Client(**options) as client:
                client.post("sys/mounts/transit", json={"type": "transit"}).raise_for_status()
        except httpx.HTTPError as error:
            raise NotYet(str(error)) from error

    process.start()
    try:
        process.wait_ready(mount, timeout_s=patient(60))
        yield options
    finally:
        process.kill()


def find_route(method, path):
    """The node's route for a path below /v1; None if it has none."""
    matches = (route for found in Router(ROUTES).match(path.rstrip("/")).values() for route, _ in found)
    return next((route for route in matches if method in route.methods), None)


@dataclass(frozen=True)
class PerServer:
    """A value that differs between the servers, such as a ciphertext under a key that only one holds."""

    vault: object
    node: object


@dataclass(frozen=True)
class Reply:
    status: int
    data: dict | None
    errors: list
    warnings: list
    content: dict = field(default_factory=dict, repr=False)

    @property
    def ok(self):
        return self.status < 300

    @property
    def results(self):
        """The results of a batch, or the only one."""
        return self.data.get("batch_results", [self.data]) if self.data else []

    @property
    def problems(self):
        """The errors of the request and of its items."""
        return [*self.errors, *(result["error"] for result in self.results if result.get("error"))]


@dataclass(frozen=True)
class Exchange:
    """A request as Vault got it, and both replies."""

    method: str
    path: str
    body: dict
    vault: Reply
    node: Reply

    @property
    def items(self):
        """The items of the batch; empty if there is none."""
        batch = self.body.get("batch_input")
        return [item for item in batch if isinstance(item, dict)] if isinstance(batch, list) else []

    def values(self, name):
        """The values of a field, in the body and in its items."""
        return [each[name] for each in (self.body, *self.items) if name in each]

    def node_says(self, text):
        return any(text in problem for problem in self.node.problems)

    def vault_says(self, text):
        return any(text in problem for problem in self.vault.problems)


@dataclass(frozen=True)
class Accepted:
    """A known difference. It counts only on a path whose declaration refuses `field` or has a note on it.

    With `quote` instead, it counts on every path, and one of `PAGES` must have these words.
    """

    field: str
    applies: Callable[[Exchange], bool]
    quote: str = ""

    def is_documented(self, declarations):
        if self.quote:
            return any(self.quote in " ".join(page.read_text().split()) for page in PAGES)
        return any(self.field in declared.notes or self.field in declared.refused for declared in declarations)


EVERYWHERE = (
    Accepted(
        "status",
        lambda e: (e.vault.status, e.node.status) == (500, 400),
        quote="400 where Vault answers 500",
    ),
)


class Run:
    """One subject's requests. `scale` multiplies the number of random ones."""

    def __init__(self, vault, node, accepted, seed, scale):
        self.random = random.Random(seed)
        self.scale = scale
        self.requests = 0
        self.accepted = Counter()
        self.unexpected = []
        self.sent = defaultdict(set)
        """The names of the fields that were sent, by declaration."""
        self._vault = vault
        self._node = node
        self._accepted = (*EVERYWHERE, *accepted)
        self._prefix = f"k{self.random.getrandbits(32):08x}"

    def name_key(self, name):
        """A name that no other run has used at this Vault server."""
        return f"{self._prefix}-{name}"

    async def create_key(self, name, versions=3, **settings):
        """Creates a key at each server, with different material; returns its name."""
        name = self.name_key(name)
        for ask in (self.ask_vault, self.ask_node):
            for path, body in ((name, settings), *[(f"{name}/rotate", {})] * (versions - 1)):
                assert (reply := await ask("POST", f"transit/keys/{path}", body)).ok, reply
        return name

    async def share_key(self, name, versions=3, **settings):
        """Creates a key in Vault, and restores its backup at the node; returns its name."""
        name = self.name_key(name)
        settings = {"exportable": True, "allow_plaintext_backup": True, **settings}
        for path, body in ((name, settings), *[(f"{name}/rotate", {})] * (versions - 1)):
            assert (reply := await self.ask_vault("POST", f"transit/keys/{path}", body)).ok, reply
        backup = (await self.ask_vault("GET", f"transit/backup/{name}")).data
        assert (reply := await self.ask_node("POST", "transit/restore", backup)).ok, reply
        return name

    async def ask_vault(self, method, path, body=None):
        try:
            return await _ask(self._vault, method, path, _select(body or {}, "vault"))
        except httpx.RemoteProtocolError:  # its handler panics on some values of the wrong type
            return Reply(500, None, ["the connection was closed"], [])

    async def ask_node(self, method, path, body=None):
        return await _ask(
            self._node.http, method, self._node.url("vault", f"v1/{path}"), _select(body or {}, "node")
        )

    async def compare(self, method, path, body=None, varying=()):
        """Sends a request to both servers, and records how the replies differ; returns the Exchange.

        Of the response fields in `varying`, only the type and a prefix `vault:vN:` must agree.
        """
        replies = await self.ask_vault(method, path, body), await self.ask_node(method, path, body)
        exchange = Exchange(method, path, _select(body or {}, "vault"), *replies)
        self.requests += 1
        declarations = _find_declarations(method, path)
        for declared, given in zip(declarations, ([exchange.body], exchange.items), strict=False):
            self.sent[declared.name].update(name for each in given for name in each)
        if difference := _compare_replies(*replies, varying, declarations):
            self._judge(exchange, declarations, difference)
        return exchange

    def require(self, holds, exchange, meaning):
        """Records a difference in meaning unless `holds`."""
        if not holds:
            self._judge(exchange, _find_declarations(exchange.method, exchange.path), meaning)

    def _judge(self, exchange, declarations, difference):
        refused = (name for declared in declarations for name in declared.refused if exchange.values(name))
        known = [
            *(name for name in refused if any(text.startswith(f"{name}: ") for text in exchange.node.problems)),
            *(
                each.field
                for each in self._accepted
                if each.is_documented(declarations) and each.applies(exchange)
            ),
        ]
        if known:
            self.accepted[f"{declarations[0].name if declarations else exchange.path}: {known[0]}"] += 1
        else:
            shown = (exchange.method, exchange.path, json.dumps(exchange.body)), exchange.vault, exchange.node
            lines = (re.sub(r"([\w+/-]{24})[\w+/-]{16,}", r"\1…", str(each))[:700] for each in shown)
            self.unexpected.append("\n  ".join((difference, *lines)))


async def _ask(client, method, url, body):
    is_write = method in ("POST", "PUT")
    response = await client.request(
        method, url, json=body if is_write else None, params=None if is_write else body
    )
    content = response.json() if response.content else {}
    errors, warnings = content.get("errors") or [], content.get("warnings") or []
    return Reply(response.status_code, content.get("data"), errors, warnings, content)


def _select(value, server):
    if isinstance(value, PerServer):
        return getattr(value, server)
    if isinstance(value, dict):
        return {name: _select(each, server) for name, each in value.items()}
    return [_select(each, server) for each in value] if isinstance(value, list) else value


def _find_declarations(method, path):
    """That of the route, then that of its items."""
    if (route := find_route(method, path)) is None:
        return []
    of_items = "batch_input of " + route.declared.name.split()[1].partition("[")[0]
    return [route.declared, *(declared for declared in DECLARATIONS if declared.name == of_items)]


def _compare_replies(vault, node, varying, declarations):
    if vault.status != node.status:
        return f"status {vault.status} became {node.status}"
    if vault.errors and not node.errors:
        return "errors are missing"
    if vault.ok and (names := vault.content.keys() ^ node.content.keys()):
        return f"only one response has {sorted(names)}"
    # Vault leaves it empty if a batch has chosen its own status.
    if vault.ok and vault.content.get("mount_type") not in ("", node.content.get("mount_type")):
        return "mount_type differs"
    declared = {name for each in declarations[:1] for name in (*each.honoured, *each.refused)}
    if vault.ok and _list_unrecognized(vault) - declared != _list_unrecognized(node):
        return "other fields are reported as unrecognized"
    return _compare_values(vault.data, node.data, varying, "data")


def _list_unrecognized(reply):
    return {name for text in reply.warnings if (found := _UNRECOGNIZED.match(text)) for name in found[1].split()}


def _compare_values(vault, node, varying, where):
    name = where.rpartition(".")[2]
    if type(vault) is not type(node):
        return f"{where} has another type"
    if name == "error" or name in varying:
        marks = [re.match(r"(vault:v\d+:)?", str(value))[0] for value in (vault, node)]
        return "" if marks[0] == marks[1] else f"{where} has another version"
    if isinstance(vault, list):
        vault, node = dict(enumerate(vault)), dict(enumerate(node))
    if not isinstance(vault, dict):
        return "" if vault == node else f"{where} differs"
    if vault.keys() != node.keys():
        return f"only one {where} has {sorted(vault.keys() ^ node.keys())}"
    found = (_compare_values(vault[each], node[each], varying, f"{where}.{each}") for each in vault)
    return next(filter(None, found), "")
