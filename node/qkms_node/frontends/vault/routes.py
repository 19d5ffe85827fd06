"""Routes of Vault's API: each has its methods, its path, its declared fields, and a function that serves it."""

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from qkms.key_ids import join_key_id
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.operations import Operation
from qkms_node.errors import InvalidField
from qkms_node.frontends import http
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.vault.fields import Body, text
from qkms_node.frontends.vault.responses import Envelope

WRITE = ("POST", "PUT")
READ = ("GET",)
LIST = ("LIST",)
DELETE = ("DELETE",)
MOUNT = "MOUNT/"
"""Begins the paths that every mount has."""
NAME = "{name}"

_MOUNT_TYPES = {MOUNT: "transit", "auth/token/": "token", "sys/": "system"}
"""What Vault names as the `mount_type` of the paths that begin so. For a login, it names none."""
_PARAMETER = re.compile(r"\{(\w+)(\+?)\}")


@dataclass(slots=True, repr=False)
class VaultRequest:
    """An authenticated request. As in Vault, `body` also has the parameters of the path, which take precedence."""

    api: Api
    caller: Caller
    http: http.Request
    mount: str
    body: Body
    warnings: list[str] = field(default_factory=list)
    """For the response."""

    @property
    def key_id(self) -> str:
        """The id of the key that the field `name` means in this mount."""
        name = text(self.body, "name")
        if ":" in name:
            raise InvalidField("name", "has a colon; the name of a key has letters, digits and . _ -")
        return join_key_id(self.mount, name)

    @property
    def key_name(self) -> str:
        """The resource name of that key."""
        return f"keys/{self.key_id}"

    @property
    def mount_name(self) -> str:
        """The resource name of the mount."""
        return f"mounts/{self.mount}"

    async def call[Request, Response](self, operation: Operation[Request, Response], message: Request) -> Response:
        """Runs an operation in the pipeline. Raises QkmsError."""
        return await self.api.pipeline.call(self.caller, operation, message)


Serve = Callable[[VaultRequest], Awaitable[Envelope]]


class Route:
    """One path of Vault's API, with its methods and fields, and the function that serves it.

    Args:
        path: In it, `{name}` is a parameter, `{name+}` is one that may have slashes, and `[...]` is optional. A
            path below `transit/` exists in every mount.
        honoured: The fields of the body and the query, separated by spaces. Parameters of the path need not be
            listed.
    """

    def __init__(
        self,
        methods: tuple[str, ...],
        path: str,
        serve: Serve,
        honoured: str = "",
        refused: Mapping[str, str] | None = None,
        notes: Mapping[str, str] | None = None,
    ) -> None:
        path = re.sub(r"^transit/", MOUNT, path)
        self.methods = methods
        self.path = path
        self.serve = serve
        self.mount_type = next((name for start, name in _MOUNT_TYPES.items() if path.startswith(start)), "")
        self.declared = Declaration(f"{methods[0]} {path}", tuple(honoured.split()), refused or {}, notes or {})
        self._honoured = frozenset(self.declared.honoured)
        optional = path.replace("[", "(?:").replace("]", ")?")
        self.pattern = re.compile(_PARAMETER.sub(lambda m: f"(?P<{m[1]}>{'.' if m[2] else '[^/]'}+)", optional))

    def admit(self, body: Body, parameters: Mapping[str, Any], warnings: list[str]) -> Body:
        """Returns the fields that `serve` may read, and warns of undefined ones. Raises InvalidField."""
        given = {name: value for name, value in parameters.items() if value is not None}
        if self._honoured.issuperset(body):
            return {**body, **given}
        undefined = self.declared.check(body.keys() - given.keys(), lambda name: is_set(body[name]))
        if undefined:
            names = " ".join(sorted(name[:80] for name in undefined)[:20])
            warnings.append(f"Endpoint ignored these unrecognized parameters: [{names}]")
        return {name: body[name] for name in self.declared.honoured if name in body} | given


def is_set(value: object) -> bool:
    """Whether a field has another value than its default."""
    return bool(value) and value not in ("false", "0")
