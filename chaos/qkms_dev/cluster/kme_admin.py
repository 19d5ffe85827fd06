"""Sets faults on the simulated KMEs through their admin API."""

from typing import Any

import httpx

from qkms.pki.development import Material
from qkms_dev.cluster.https import request
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import Network
from qkms_dev.cluster.waits import patient

TIMEOUT_S = 5.0


class KmeAdmin:
    """Talks to every KME of a layout as the operator. Calls raise httpx.HTTPError."""

    def __init__(self, layout: Layout, network: Network, operator: Material) -> None:
        self._layout = layout
        self._network = network
        self._is_cut: dict[frozenset[str], bool] = {}
        self._operator = operator

    def links(self, kme: str) -> Any:
        """The KME's report on its links."""
        return self._send("GET", kme, "links").json()

    def cut(self, kme: str, peer: str) -> None:
        """Cuts the quantum channel between two KMEs."""
        self.set_faults(kme, peer, cut=True)

    def heal(self, kme: str, peer: str) -> None:
        """Removes all faults from the link between two KMEs."""
        self.set_faults(kme, peer)

    def set_faults(self, kme: str, peer: str, **faults: bool | float) -> None:
        """Sets exactly these faults on a link and removes all others."""
        self._send("PUT", kme, f"links/{peer}/faults", faults)
        self._is_cut[frozenset((kme, peer))] = bool(faults.get("cut"))

    def has_cut(self, kme: str, peer: str) -> bool:
        """Returns whether this object has cut the link between two KMEs, and has not healed it since."""
        return self._is_cut.get(frozenset((kme, peer)), False)

    def set_kme_faults(self, kme: str, **faults: bool | float) -> None:
        """Sets exactly these faults on the KME as a whole and removes all others."""
        self._send("PUT", kme, "faults", faults)

    def _send(self, method: str, kme: str, path: str, json: object = None) -> httpx.Response:
        url = f"https://{self._network.host(kme)}:{self._layout.kme_ports[kme].etsi014}/admin/v1/{path}"
        return request(self._operator, method, url, patient(TIMEOUT_S), json).raise_for_status()
