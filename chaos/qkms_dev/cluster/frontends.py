"""Configures a cluster's frontends, and writes their addresses and credentials to `faces.toml`."""

import base64
import os
import secrets
import tomllib
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import tomli_w

from qkms.fs import lookup
from qkms.key_ids import OBJECT_PREFIX
from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import Client, Rule, errors
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import Network

SERVICE = "payments"
"""The service on whose behalf clients of other protocols call."""
KMIP_CLIENT = Identity("kmip", "database")
AWS_PATH = "/kms/xks/v1"
TOKEN_TTL = timedelta(days=30)
_ACCESS_KEY_CHARACTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"


def integrations_table(layout: Layout, network: Network, node: str) -> dict[str, Any]:
    """The section [integrations] of a node; empty in a folder of an older release."""
    ports = layout.node_ports[node]
    host = network.host(node)
    if not ports.vault:
        return {}
    return {
        "vault": {"listen": f"{host}:{ports.vault}"},
        "kmip": {"listen": f"{host}:{ports.kmip}"},
        "xks": {"listen": f"{host}:{ports.xks}", "credentials_file": str(_aws_file(layout).absolute())},
    }


def write_aws_credentials(layout: Layout) -> None:
    """Creates the credentials with which requests of AWS are signed, unless there are some."""
    path = _aws_file(layout)
    if lookup.exists(path):
        return
    credential = {
        "access_key_id": "".join(secrets.choice(_ACCESS_KEY_CHARACTERS) for _ in range(20)),
        "secret_access_key": base64.b64encode(secrets.token_bytes(32)).decode(),
        "principal": Identity("service", SERVICE).uri,
    }
    _write(path, {"credentials": [credential]})


def write_endpoints_file(
    layout: Layout, network: Network, authority: DevelopmentPki, operator: Client
) -> Path | None:
    """Writes `faces.toml` with a new token for Vault's API; returns its path, or None without integrations."""
    ports = {node: layout.node_ports[node] for node in layout.serving_nodes}
    if not all(each.vault for each in ports.values()):
        return None
    service, encryptor = (
        authority.issue(identity) for identity in (Identity("service", SERVICE), Identity("sae", "a"))
    )
    token = operator.create_token(Identity("service", SERVICE).uri, ttl=TOKEN_TTL).token
    [aws] = tomllib.loads(_aws_file(layout).read_text())["credentials"]

    def at(port: str, scheme: str = "https://") -> dict[str, Any]:
        addresses = [f"{scheme}{network.host(node)}:{getattr(ports[node], port)}" for node in ports]
        return {"address": addresses[0], "addresses": addresses, "ca": str(authority.certificate_path.absolute())}

    path = layout.folder / "faces.toml"
    _write(
        path,
        {
            "vault": at("vault") | {"token": token} | service.table(),
            "xks": at("xks")
            | {"path": AWS_PATH, **{name: aws[name] for name in ("access_key_id", "secret_access_key")}},
            "kmip": at("kmip", "") | authority.issue(_admit_kmip_client(operator)).table(),
            "etsi014": at("northbound") | {"sae": "sae:a", "peer": "sae:b"} | encryptor.table(),
            "skip": at("northbound_skip") | {"peer": "sae:b"} | encryptor.table(),
        },
    )
    return path


def _admit_kmip_client(operator: Client) -> Identity:
    """Gives KMIP clients their own objects, and returns one."""
    with suppress(errors.PolicyExists):
        operator.create_policy("dev-kmip", [Rule(("keys.*", "crypto.*"), (f"{OBJECT_PREFIX}*",), own_keys=True)])
    with suppress(errors.RoleExists):
        operator.create_role("dev-kmip", principals=[Identity("kmip", "*").uri], policies=["dev-kmip"])
    for key in operator.list_keys(prefix=OBJECT_PREFIX):
        if not key.creator:
            operator.update_key(key, creator=KMIP_CLIENT.uri)
    return KMIP_CLIENT


def _aws_file(layout: Layout) -> Path:
    return layout.folder / "aws-credentials.toml"


def _write(path: Path, table: dict[str, Any]) -> None:
    """Writes a file that holds secrets."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(tomli_w.dumps(table))
