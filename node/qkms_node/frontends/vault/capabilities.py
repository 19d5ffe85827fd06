"""`sys/capabilities-self`: what the access rules allow the caller on paths, in Vault's terms."""

import re

from qkms.key_ids import is_key_id, join_key_id
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import WRITE, Route, VaultRequest

MAX_PATHS = 100
MAX_PATH = 512

_IN_MOUNT = {
    "keys/NAME/config": {"update": "keys.update"},
    "keys/NAME/rotate": {"update": "keys.rotate"},
    "keys/NAME/trim": {"update": "keys.destroy"},
    "keys/NAME/import": {"update": "keys.create keys.import"},
    "keys/NAME/import_version": {"update": "keys.import"},
    "keys/NAME": {"delete": "keys.delete keys.destroy", "read": "keys.get", "update": "keys.create"},
    "keys/NAME/soft-delete": {"delete": "keys.disable"},
    "keys/NAME/soft-delete-restore": {"update": "keys.enable"},
    "(deleted-)?keys": {"list": "keys.list"},
    "encrypt/NAME": {"create": "keys.create crypto.encrypt", "update": "crypto.encrypt"},
    "decrypt/NAME": {"update": "crypto.decrypt"},
    "rewrap/NAME": {"update": "crypto.rewrap"},
    "datakey/[a-z]+/NAME": {"update": "crypto.data_key"},
    "sign/NAME(/[^/]+)?": {"update": "crypto.sign"},
    "verify/NAME(/[^/]+)?": {"update": "crypto.verify"},
    "hmac/NAME(/[^/]+)?": {"update": "crypto.mac"},
    "export/public-key/NAME(/[^/]+)?": {"read": "crypto.public_key"},
    "(export/[^/]+|backup|byok-export/[^/]+)/NAME(/[^/]+)?": {"read": "keys.export"},
    "restore/NAME": {"update": "keys.create keys.import"},
    "random(/[^/]+){0,2}": {"update": "crypto.random"},
    "hash(/[^/]+)?": {"update": ""},
}
_OUTSIDE = {
    "auth/token/create": {"update": "auth.login"},
    "auth/token/renew-self": {"update": "auth.renew"},
    "auth/token/lookup-self": {"read": ""},
    "auth/token/revoke-self|sys/capabilities-self": {"update": ""},
    "auth/token/accessors": {"list": "tokens.list"},
    "auth/token/lookup(-accessor)?": {"update": "tokens.list"},
    "auth/token/renew(-accessor)?": {"update": "tokens.create"},
    "auth/token/revoke(-accessor)?": {"update": "tokens.revoke"},
    "(auth|sys)/.*": {},
}
_NEEDED = [
    (re.compile(path.replace("NAME", "(?P<name>[^/:]+)")), needed)
    for path, needed in (
        _OUTSIDE | {f"(?P<mount>[^:]+?)/{path}": each for path, each in _IN_MOUNT.items()}
    ).items()
]
"""For each path, the actions that each capability needs."""


async def list_capabilities(call: VaultRequest) -> Envelope:
    """Lists the caller's capabilities on each path. A rule that needs a context does not count."""
    given = call.body.get("paths") or call.body.get("path")
    paths = given.split(",") if isinstance(given, str) else given
    if not isinstance(paths, list) or not all(isinstance(path, str) and len(path) <= MAX_PATH for path in paths):
        raise InvalidField("paths", f"must be supplied, each with up to {MAX_PATH} characters")
    if len(paths) > MAX_PATHS:
        raise InvalidField("paths", f"has {len(paths)} entries, the limit is {MAX_PATHS}")
    needed = {path: _list_needed(path.strip("/")) for path in paths}
    wanted = {pair for capabilities in needed.values() for pairs in capabilities.values() for pair in pairs}
    allowed = await call.call(call.api.logins.check_access, sorted(wanted))
    data = {
        path: [name for name, pairs in capabilities.items() if pairs <= allowed] or ["deny"]
        for path, capabilities in needed.items()
    }
    return Envelope(data | {"capabilities": data[paths[0]]} if len(paths) == 1 else data, is_flat=True)


def _list_needed(path: str) -> dict[str, set[tuple[str, str]]]:
    """The pairs of action and key_id that each capability on a path needs."""
    for pattern, needed in _NEEDED:
        if found := pattern.fullmatch(path):
            key_id = join_key_id(found["mount"], found["name"]) if "name" in pattern.groupindex else ""
            if not key_id or is_key_id(key_id):
                return {name: {(action, key_id) for action in actions.split()} for name, actions in needed.items()}
    return {}


ROUTES = (
    Route(
        WRITE,
        "sys/capabilities-self",
        list_capabilities,
        "paths path token",
        {"namespace": "is not supported: there is only the root namespace"},
        {"token": "has no effect, as in Vault"},
    ),
)
