"""Configures a cluster's frontends, and writes their addresses and credentials to `faces.toml`."""

import base64
import os
import secrets
import tomllib
from datetime import timedelta
from pathlib import Path
from typing import Any

import tomli_w

from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import Client
from qkms_dev.cluster.layout import Layout, Site
from qkms_dev.cluster.network import Network

SERVICE = "payments"
"""The service on whose behalf clients of other protocols call."""
AWS_PATH = "/kms/xks/v1"
TOKEN_TTL = timedelta(days=30)
_ACCESS_KEY_CHARACTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"


def integrations_table(layout: Layout, network: Network, site: Site) -> dict[str, Any]:
    """The section [integrations] of a node; empty in a folder of an older release."""
    if not site.vault_port:
        return {}
    host = network.host(site.node)
    return {
        "vault": {"listen": f"{host}:{site.vault_port}"},
        "kmip": {"listen": f"{host}:{site.kmip_port}"},
        "xks": {"listen": f"{host}:{site.xks_port}", "credentials_file": str(_aws_file(layout).absolute())},
    }


def write_aws_credentials(layout: Layout) -> None:
    """Creates the credentials with which requests of AWS are signed, unless there are some."""
    path = _aws_file(layout)
    if path.exists():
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
    if not layout.sites[0].vault_port:
        return None
    service, encryptor = (
        authority.issue(identity) for identity in (Identity("service", SERVICE), Identity("sae", "a"))
    )
    token = operator.create_token(Identity("service", SERVICE).uri, ttl=TOKEN_TTL).token
    [aws] = tomllib.loads(_aws_file(layout).read_text())["credentials"]
    sites = [layout.site(node) for node in layout.nodes]

    def at(port: str, scheme: str = "https://") -> dict[str, Any]:
        addresses = [f"{scheme}{network.host(site.node)}:{getattr(site, port)}" for site in sites]
        return {"address": addresses[0], "addresses": addresses, "ca": str(authority.certificate_path.absolute())}

    path = layout.folder / "faces.toml"
    _write(
        path,
        {
            "vault": at("vault_port") | {"token": token} | service.table(),
            "xks": at("xks_port")
            | {"path": AWS_PATH, **{name: aws[name] for name in ("access_key_id", "secret_access_key")}},
            "kmip": at("kmip_port", "") | service.table(),
            "etsi014": at("northbound_port") | {"sae": "sae:a", "peer": "sae:b"} | encryptor.table(),
            "skip": at("northbound_skip_port") | {"peer": "sae:b"} | encryptor.table(),
        },
    )
    return path


def _aws_file(layout: Layout) -> Path:
    return layout.folder / "aws-credentials.toml"


def _write(path: Path, table: dict[str, Any]) -> None:
    """Writes a file that holds secrets."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(tomli_w.dumps(table))
