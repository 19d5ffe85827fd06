"""Moves the programs that `init` sets up for an ML-DSA cluster to the classical CA (`qkms.pki.classical`).

These are Prometheus, the encryptors, and each KME that the simulator cannot stand in for.
"""

from collections.abc import Collection
from copy import deepcopy
from typing import Any

from qkms.pki import classical

ENCRYPTORS = "encryptors"
"""The namespace of the encryptors' principals, which ETSI GS QKD 014 and SKIP share."""

_PAIR = {"certificate": classical.CERTIFICATE, "private_key": classical.KEY}
_LISTENER = _PAIR | {"client_ca": classical.CA}


def admit_classical_peers(config: dict[str, Any], vendor_kmes: Collection[str]) -> dict[str, Any]:
    """Returns a node's configuration with the classical files wherever it names no others for those programs."""
    config = deepcopy(config)
    if metrics := config.get("metrics"):
        metrics |= _LISTENER
    if northbound := config.get("northbound"):
        for name in ("etsi014", "skip"):
            northbound[name] |= _LISTENER | {"client_names": northbound["saes"], "client_namespace": ENCRYPTORS}
    for kme in config.get("qkd", {}).get("kmes", ()):
        if kme["kme_id"] not in vendor_kmes:
            continue
        if "certificate" not in kme:
            kme |= _PAIR
        if "ca" not in kme:
            kme["ca"] = classical.CA
            kme.setdefault("kme_identity", f"spiffe://{config['tls']['trust_domain']}/kme/{kme['kme_id']}")
    return config
