"""A real Vault server that unseals itself with a key of qkms."""

import json
import os
import subprocess

from other_servers.other_programs import QUIET, program
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet

SERVER = """
disable_mlock = true
api_addr = "http://{host}:{port}"
cluster_addr = "http://{host}:{other}"
storage "raft" {{
  path = "{folder}"
  performance_multiplier = 1
}}
listener "tcp" {{
  address = "{host}:{port}"
  cluster_address = "{host}:{other}"
  tls_disable = true
}}
"""


class Vault:
    """A server with the seal of the page. Its methods block."""

    def __init__(self, folder, seal):
        port, other = free_ports(2)
        data = folder / "data"
        data.mkdir()
        self._file = folder / "vault.hcl"
        self._settings = SERVER.format(host=HOST, port=port, other=other, folder=data)
        self.configure(seal)
        self._vault = program("vault")
        self.address = f"http://{HOST}:{port}"
        self._environment = os.environ | QUIET | {"VAULT_ADDR": self.address}
        command = [self._vault, "server", "-config", str(folder / "vault.hcl")]
        self.process = Process("vault", command, folder / "vault.log", QUIET)

    def configure(self, seal):
        """Takes effect at the next start."""
        self._file.write_text(self._settings + seal)

    def run(self, *words):
        """The answer of a command; None before the server answers."""
        environment = self._environment | {"VAULT_FORMAT": "json"}
        done = subprocess.run([self._vault, *words], capture_output=True, env=environment, check=False)
        return json.loads(done.stdout) if done.stdout.strip() else None

    def start(self, wanted):
        """Starts the server, and waits until its status has these values."""
        self.process.start()
        self.wait(wanted)

    def wait(self, wanted):
        def check():
            status = self.run("status")
            if not status or {name: status[name] for name in wanted} != wanted:
                raise NotYet(f"the status is {status}")

        self.process.wait_ready(check, timeout_s=60)
