"""The cluster that runbooks are tested on: deployed as the manual says, with a past and a running service."""

import sys
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta
from pathlib import Path

from qkms_client import Client
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from runbooks.walkthrough import Shell
from sdk_programs.attached_service import KEY, LEASED, AttachedService

NODES = ("node-1", "node-2", "node-3")
INIT = "qkms-node init --cluster example " + " ".join(f"--node {node}=10.0.0.{node[-1]}" for node in NODES)
SERVICE = "spiffe://example/service/shop"


class RunbookCluster:
    """The folder `example` as `qkms-node init` writes it, below `shell.folder`. Node N runs at 10.0.0.N.

    `shell` has the operator's profile, and so has `operator`. `shell.servers` are named by the nodes' folders.
    The service's folder is `shop`; it uses the keys `payments` and `cards`.
    """

    def __init__(self, shell, cleanup):
        self.shell = shell
        self.folder = shell.folder
        self.program = "qkms-node"
        """What `start` runs; a full path selects another release."""
        self._cleanup = cleanup

    def deploy(self, prepare):
        self.shell.run(INIT)
        profile = self.folder / "example/operator/profile.toml"
        profile.write_text(f"timeout_s = {patient(15.0)}\n{profile.read_text()}")
        prepare(self)
        for node in NODES:
            self.start(node)
        self.shell.run(f"export QKMS_PROFILE={profile}")
        self.operator = self._cleanup.enter_context(Client.from_profile(profile))
        self.operator.create_key(KEY, timeout=patient(90))

    def start(self, node, parent="example"):
        """Starts the node whose folder is `parent/node`."""
        self.shell.run(f"{self.program} serve --config node.toml", f"{parent}/{node}")

    def kill(self, node, parent="example"):
        self.shell.servers.pop(f"{parent}/{node}").kill()

    def add_past(self):
        """`payments` gets the versions 1 (destroyed), 2 (compromised), 3 and 4 (primary)."""
        kms = self.operator
        kms.create_key(LEASED, allow_leases=True, max_staleness=timedelta(seconds=10))
        for _ in range(3):
            kms.rotate_key(KEY)
        self.shell.run(
            f"qkms policy create shop --allow 'crypto.*' --allow keys.get --key {KEY} --key {LEASED}\n"
            "qkms policy create watching --allow keys.watch --key '*'\n"
            f"qkms role create shop --policy shop --policy watching --principal {SERVICE}\n"
            "qkms cert issue service shop --ca example/ca"
        )
        kms.destroy_version(KEY, 1, grace=timedelta(0))
        kms.compromise_version(KEY, 2, reason="found in a log")

    def attach(self, python=sys.executable):
        """Starts a service, with the SDK of `python`, and waits until it is served."""
        service = self._cleanup.enter_context(closing(AttachedService(self.folder / "shop/profile.toml", python)))
        service.wait_until_served()
        return service

    def require_watched(self, *services, in_new_history=False):
        """Rotates the key; each service's watch must report it, and the service must then use the new version."""
        for service in services if in_new_history else ():
            # A watch that enters the new history only after the rotation would report it as an update.
            service.wait_for_event("KEY_UPDATED", f"keys/{KEY}")
        version = self.operator.rotate_key(KEY, timeout=patient(60)).version.version
        for service in services:
            service.wait_for_event("KEY_ROTATED", f"keys/{KEY}", version=version)

            def use_new_version(service=service):
                if service.wait_until_served()["version"] != version:
                    raise NotYet(f"the service still encrypts under another version than {version}")

            wait_for("the new version", use_new_version, 60)
        return version


@contextmanager
def open_runbook_cluster(folder, prepare=lambda cluster: None):
    """`prepare` may edit the files that `init` wrote, before the nodes start."""
    with ExitStack() as cleanup:
        shell = cleanup.enter_context(closing(Shell(folder, Path(sys.executable).parent)))
        cluster = RunbookCluster(shell, cleanup)
        cluster.deploy(prepare)
        cluster.add_past()
        yield cluster
