"""The paths below `sys/` that clients probe for the state and version of the server.

Every node serves every request, so each calls itself the active one, and none a standby.
"""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from qkms_node.errors import InvalidField
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.http import Request, Response
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.responses import Envelope, encode_errors, encode_json
from qkms_node.frontends.vault.routes import LIST, READ, Route, VaultRequest
from qkms_node.release import RELEASE

VAULT_VERSION = "2.0.1"
"""The release of Vault whose API this follows. Clients choose their features by it."""

_CODES = ("activecode", "sealedcode", "uninitcode", "haunhealthycode")
_STANDBY_CODES = ("standbycode", "performancestandbycode", "drsecondarycode", "removedcode")
_STANDBY_FLAGS = ("standbyok", "perfstandbyok")

HEALTH = Declaration(
    "GET sys/health",
    (*_CODES, *_STANDBY_CODES, *_STANDBY_FLAGS),
    notes={
        "sealedcode": "also for a node that cannot write its audit log, awaits a restore, or stops",
        "uninitcode": "for a node without the active root; default: sealedcode",
        "haunhealthycode": "for a node that has had no quorum for longer than the default staleness bound; "
        "default: sealedcode if that is given, else 474",
        **dict.fromkeys((*_STANDBY_CODES, *_STANDBY_FLAGS), "has no effect: no node is in that state"),
    },
)


@dataclass(frozen=True)
class NodeStatus:
    """The status that this node reports without authentication.

    `ready`: it holds the active root. `refuses`: it serves no keys, with or without a quorum.
    """

    cluster_id: str
    sealed: bool
    ready: bool
    has_quorum: bool
    refuses: bool = False


def serve_public(path: str, request: Request, node: NodeStatus) -> Response:
    """Serves one of PUBLIC. Raises InvalidField."""
    if request.method not in ("GET", "HEAD", "OPTIONS"):  # HAProxy checks with OPTIONS by default
        return encode_errors(405, f"{path} has only GET, HEAD and OPTIONS")
    return PUBLIC[path](node, request)


def _report_health(node: NodeStatus, request: Request) -> Response:
    codes = {name: _read_code(request, name) for name in (*_CODES, *_STANDBY_CODES) if request.query.get(name)}
    for name in _STANDBY_FLAGS:
        fields.flag(request.query, name)
    if node.sealed:
        status = codes.get("sealedcode", 503)
    elif not node.ready:
        status = codes.get("uninitcode") or codes.get("sealedcode", 503)
    elif node.refuses:
        status = codes.get("sealedcode", 503)
    elif not node.has_quorum:  # a probe that accepts a sealed node must not restart this one
        status = codes.get("haunhealthycode") or codes.get("sealedcode", 474)
    else:
        status = codes.get("activecode", 200)
    content = {
        "initialized": node.ready or node.sealed,
        "standby": False,
        "performance_standby": False,
        "replication_performance_mode": "disabled",
        "replication_dr_mode": "disabled",
        "ha_connection_healthy": node.has_quorum,
        "enterprise": False,
        "server_time_utc": int(time.time()),
    }
    return encode_json(content | _describe(node), status)


def _report_seal(node: NodeStatus, _: Request) -> Response:
    shares = {"t": 0, "n": 0, "progress": 0, "nonce": "", "migration": False, "recovery_seal": False}
    content = {"type": "qkms", "initialized": True, "build_date": "", "storage_type": "raft"}
    return encode_json(content | shares | _describe(node))


def _constant(**content: object) -> Callable[[NodeStatus, Request], Response]:
    return lambda *_: encode_json(content)


PUBLIC = {
    "sys/health": _report_health,
    "sys/seal-status": _report_seal,
    "sys/init": _constant(initialized=True),
    "sys/leader": _constant(
        ha_enabled=False, is_self=True, leader_address="", leader_cluster_address="", performance_standby=False
    ),
    "sys/replication/status": _constant(data={"mode": "disabled"}),
    "sys/internal/ui/feature-flags": _constant(feature_flags=None),
}
"""The paths that need no authentication."""


async def list_nodes(call: VaultRequest) -> Envelope:
    """Lists this node, by the address that the caller has used."""
    host = call.http.headers.get("host", "")
    node = {
        "hostname": re.sub(r":[0-9]+$", "", host),
        "api_address": f"https://{host}",
        "cluster_address": "",
        "active_node": True,
        "last_echo": None,
        "version": _report_version(),
    }
    return Envelope({"nodes": [node]}, is_flat=True)


async def list_versions(_: VaultRequest) -> Envelope:
    """Lists the current version; the cluster keeps no history of them."""
    details = {"build_date": "", "previous_version": None, "timestamp_installed": ""}
    return Envelope({"keys": [_report_version()], "key_info": {_report_version(): details}})


async def list_namespaces(_: VaultRequest) -> Envelope:
    """There is only the root namespace."""
    return Envelope({"keys": [""]})


async def list_auth_methods(_: VaultRequest) -> Envelope:
    """Lists the auth methods, which are always enabled."""
    config = {"default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": False, "token_type": "default-service"}
    common = {"config": config, "description": "", "local": False, "options": None, "seal_wrap": False}
    kinds = "cert", "jwt", "kubernetes", "token"
    methods = {f"{kind}/": {"type": kind, "accessor": f"auth_{kind}"} | common for kind in kinds}
    return Envelope(methods, is_flat=True)


ROUTES = (
    Route(READ, "sys/ha-status", list_nodes),
    Route(LIST, "sys/version-history", list_versions),
    Route(READ, "sys/auth", list_auth_methods),
    Route(READ, "sys/internal/ui/namespaces", list_namespaces),
)


def _read_code(request: Request, name: str) -> int:
    code = request.query[name]
    if not re.fullmatch("[2-9][0-9][0-9]", code):
        raise InvalidField(name, "must be an HTTP status from 200 to 999")
    return int(code)


def _describe(node: NodeStatus) -> dict[str, Any]:
    cluster = {"cluster_name": node.cluster_id, "cluster_id": node.cluster_id}
    return {"sealed": node.sealed, "version": _report_version(), **cluster}


def _report_version() -> str:
    """A semantic version; that of qkms is its build metadata, which comparisons ignore."""
    return f"{VAULT_VERSION}+qkms.{RELEASE.partition('+')[0]}"
