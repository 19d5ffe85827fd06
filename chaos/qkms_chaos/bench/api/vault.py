"""The installed OpenBao or Vault with its transit engine, to compare the cost of calls.

It has raft storage, TLS, a token and a file audit device. It does less than a node of qkms: its root token
needs no policy, and its audit log is not synced.
"""

import json
import shutil
import ssl
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import repeat
from pathlib import Path
from typing import Any

import httpx

from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms.tls import client_context
from qkms_chaos.bench.measure.figures import Cost
from qkms_chaos.bench.measure.load import Endpoint, measure, post
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, wait_for

PROGRAMS = ("vault", "bao")
TIMEOUT_S = 60.0
OFFLINE = {"AWS_EC2_METADATA_DISABLED": "true", "SNOWFLAKE_DISABLE_PLATFORM_DETECTION": "true"}
"""Keeps the libraries in Vault from looking for a cloud's metadata service."""


class VaultFailed(Exception):
    """The server failed; the message has the details."""


def installed() -> Path | None:
    """The server's program, if it is installed."""
    found = next(filter(None, map(shutil.which, PROGRAMS)), None)
    return Path(found) if found is not None else None


class Vault:
    """Context manager for servers in `folder`; leaving it ends them. `keys` has the parameters of each key.

    Several servers form one Raft cluster, which the first one leads.
    """

    def __init__(
        self, program: Path, folder: Path, keys: Mapping[str, Mapping[str, object]], servers: int = 1
    ) -> None:
        folder.mkdir(parents=True)
        self._folder = folder
        self._keys = keys
        self.token = ""
        material = DevelopmentPki(folder / "pki").issue(Identity("node", "vault"))
        self._ca = material.ca
        self._servers: dict[str, Process] = {}
        addresses = [f"{HOST}:{port}" for port in free_ports(2 * servers)]
        self._address = addresses[0]
        for number, address in enumerate(addresses[:servers]):
            home = folder / f"server-{number}"
            (home / "data").mkdir(parents=True)
            config = home / "server.json"
            config.write_text(json.dumps(_configuration(home, material, address, addresses[servers + number])))
            command = [str(program), "server", "-config", str(config)]
            self._servers[address] = Process(program.name, command, home / "server.log", OFFLINE)

    def __enter__(self) -> Vault:
        try:
            for server in self._servers.values():
                server.start()
            self._prepare()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for server in self._servers.values():
            server.kill()

    @property
    def endpoint(self) -> Endpoint:
        """The leader's listener and the processes of all servers, for the load generator."""
        return Endpoint(self._address, client_context([self._ca]), [each.pid for each in self._servers.values()])

    @property
    def client_variables(self) -> dict[str, str]:
        """The environment with which hvac and the server's own command reach it."""
        return {
            "VAULT_ADDR": f"https://{self._address}",
            "VAULT_CACERT": str(self._ca),
            "VAULT_TOKEN": self.token,
            "CHECKPOINT_DISABLE": "1",
        }

    def rotate(self, keys: Sequence[str], seconds: float) -> Cost:
        """Rotates each key on its own connection. Raises CallsRefused."""
        requests = [repeat(post(self._address, self.token, f"transit/keys/{key}/rotate", {})) for key in keys]
        return measure(self.endpoint, requests, seconds)

    def _prepare(self) -> None:
        context = ssl.create_default_context(cafile=str(self._ca))
        with httpx.Client(
            base_url=f"https://{self._address}/v1/", verify=context, timeout=TIMEOUT_S, trust_env=False
        ) as client:

            def ask(method: str, path: str, **body: object) -> Any:
                answer = client.request(method, path, json=body or None)
                if answer.is_error:
                    raise VaultFailed(f"{method} {path}: {answer.status_code} {answer.text[:300]}")
                return answer.json() if answer.content else None

            def answers(path: str) -> None:
                try:
                    ask("GET", path)
                except (httpx.HTTPError, VaultFailed) as error:
                    raise NotYet(str(error)) from None

            def all_vote() -> None:
                members = ask("GET", "sys/storage/raft/configuration")["data"]["config"]["servers"]
                if sum(member["voter"] for member in members) < len(self._servers):
                    raise NotYet("not every server votes")

            leader = self._servers[self._address]
            for address, server in self._servers.items():
                server.wait_ready(partial(answers, f"https://{address}/v1/sys/seal-status"))
            made = ask("PUT", "sys/init", secret_shares=1, secret_threshold=1)
            ask("PUT", "sys/unseal", key=made["keys_base64"][0])
            self.token = client.headers["X-Vault-Token"] = made["root_token"]
            leader.wait_ready(lambda: answers("sys/health"))
            joining = {"leader_api_addr": f"https://{self._address}", "leader_ca_cert": self._ca.read_text()}
            for address in list(self._servers)[1:]:
                ask("POST", f"https://{address}/v1/sys/storage/raft/join", **joining)
                ask("PUT", f"https://{address}/v1/sys/unseal", key=made["keys_base64"][0])
            wait_for("all servers of the peer to vote", all_vote, TIMEOUT_S)
            ask("PUT", "sys/audit/file", type="file", options={"file_path": str(self._folder / "audit.log")})
            ask("POST", "sys/mounts/transit", type="transit")
            for key, parameters in self._keys.items():
                ask("POST", f"transit/keys/{key}", **parameters)


def _configuration(folder: Path, material: Material, address: str, cluster_address: str) -> dict[str, Any]:
    return {
        "storage": {"raft": {"path": str(folder / "data"), "node_id": folder.name}},
        "listener": {
            "tcp": {
                "address": address,
                "cluster_address": cluster_address,
                "tls_cert_file": str(material.certificate),
                "tls_key_file": str(material.private_key),
            }
        },
        "api_addr": f"https://{address}",
        "cluster_addr": f"https://{cluster_address}",
        "disable_mlock": True,
        "unsafe_allow_api_audit_creation": True,  # OpenBao's; Vault ignores it
    }
