"""KMEs with certificates of their vendor's CA: nodes verify them, authenticate as known SAEs, and seed a root.

The vendor's CA is independent of the cluster's, and the KMEs pin the serial numbers of their SAEs. A proxy process
in front of each simulated KME acts as the vendor's device.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import tomli_w
from cryptography import x509

from kmes import faulty_kme
from kmes.vendor_pki import Pair, Vendor
from qkms.pki.development import Identity
from qkms_client.types import Grade
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.world import World
from real_clusters import unhurried

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SETTINGS: dict[str, dict[str, object]] = {"node": {"qkd": unhurried.QKD, "root": {"retry_ms": 300}}}


class Devices:
    """One device per node, with different peculiarities.

    The first is addressed by its host name, counts no keys and uses numbers as ids. The second has only a common
    name and old ciphers.
    """

    def __init__(self, folder: Path) -> None:
        vendor = Vendor(folder)
        self._ca = vendor.ca
        self._devices = [vendor.issue("KMS A", x509.DNSName("localhost")), vendor.issue("KMS B")]
        self._saes = [vendor.issue("SAE 1"), vendor.issue("SAE 2")]
        self._makes: list[dict[str, object]] = [{"deviation": "terse"}, {"ciphers": "AES256-SHA:@SECLEVEL=1"}]
        self._attached: list[dict[str, object]] = [{}, {"kme_identity": "cn:KMS B", "old_ciphers": True}]
        self._processes: list[Process] = []

    def install(self, cluster: Cluster) -> None:
        """Starts the devices and configures the nodes, which are not running yet."""
        for i, (node, port) in enumerate(zip(cluster.layout.nodes, free_ports(2), strict=True)):
            kme = cluster.layout.kme_of(node)
            sae = self._saes[i]
            own = cluster.authority.issue(Identity("node", node))
            settings = {
                "listen": f"{HOST}:{port}",
                "upstream": f"https://{HOST}:{cluster.layout.kme_ports[kme].etsi014}",
                "upstream_ca": str(own.ca),
                **_files(self._ca, self._devices[i]),
                "node_certificate": str(own.certificate),
                "node_private_key": str(own.private_key),
                "sae_serial": sae.serial,
                **self._makes[i],
            }
            config = cluster.layout.home(kme) / "device.toml"
            config.write_text(tomli_w.dumps(settings))
            command = [sys.executable, faulty_kme.__file__, "--config", str(config)]
            device = Process(f"device-{i}", command, cluster.layout.log(f"device-{i}"))
            device.start()
            self._processes.append(device)
            qkd = {"kme_url": f"https://localhost:{port}", **_files(self._ca, sae), **self._attached[i]}
            overlay_file(cluster.layout.config(node), {node: {"qkd": qkd}}, node)

    def stop(self) -> None:
        for process in self._processes:
            process.kill()


def _files(ca: Path, pair: Pair) -> dict[str, object]:
    return {"ca": str(ca), "certificate": str(pair.certificate), "private_key": str(pair.private_key)}


@pytest.fixture
def world(make_world: Callable[..., AbstractContextManager[World]], tmp_path: Path) -> Iterator[World]:
    devices = Devices(tmp_path / "vendor")
    try:
        with make_world(nodes=2, overrides=SETTINGS, prepared=devices.install) as one:
            yield one
    finally:
        devices.stop()


def test_kmes_of_a_foreign_ca_seed_a_root_even_after_certificates_of_nodes_are_renewed(
    world: World,
) -> None:
    roots = [status.root for status in world.observer.wait_root(1, Grade.QKD_PQC).values()]
    assert all(root and root.qkd_key_ids for root in roots)
    for node in world.nodes:
        world.cluster.authority.issue(Identity("node", node), not_before=datetime.now(UTC) - timedelta(hours=1))
    world.operator.rotate_root(expected_epoch=roots[0].epoch)
    world.observer.wait_root(roots[0].epoch + 1, Grade.QKD_PQC)
