"""Creates the endpoint for metrics and health that other machines can reach, over mutual TLS.

Callers need the right `metrics.read`. Refusals are recorded in the audit. Successful scrapes are not, and do not
depend on it: an operator must see the metrics of a node whose audit fails.
"""

import threading

from qkms_node.access.call_record import call_record
from qkms_node.access.guard import Guard
from qkms_node.access.trail import Trail, trail
from qkms_node.assembly.foundation import Foundation, now_ms
from qkms_node.errors import QkmsError
from qkms_node.frontends.metrics.endpoint import Door, Endpoint
from qkms_node.frontends.sae.supply import caller_principal
from qkms_qkd.identity import PeerCertificate
from qkms_qkd.tls_reload import ReloadingContext

ACTION = "metrics.read"
METHOD = "metrics/read"
NOBODY = "unnamed"


def remote_metrics(base: Foundation) -> Endpoint | None:
    """Creates the endpoint if `metrics.tls_listen` is set. Raises TlsFilesError."""
    section = base.config.metrics
    if section is None or section.tls_listen is None:
        return None
    context = ReloadingContext(base.config.tls, unusable_event="metrics.certificate_unusable")
    door = Door(context.get_current, Readers(base).refusal)
    metrics = base.metrics
    return Endpoint(section.tls_listen, metrics.registry, lambda: metrics.health, door, "metrics.tls_listen")


class Readers:
    """Decides who may read metrics, by the same rules as the node's guard, which belongs to the event loop."""

    def __init__(self, base: Foundation) -> None:
        self._guard = Guard(base.config.access.rules, base.config.access.admin, base.store.view)
        self._calls = base.calls
        self._refusals = base.refusals
        self._lock = threading.Lock()

    def refusal(self, certificate: PeerCertificate) -> QkmsError | None:
        """Why the owner of `certificate` may not read; None if it may."""
        decisions, principal = Trail(), NOBODY
        trail.set(decisions)
        try:
            principal = caller_principal(certificate)
            with self._lock:
                self._guard.require(principal, ACTION)
        except QkmsError as refusal:
            error = self._refusals.bound(refusal)
            self._calls.write(
                [call_record(now_ms(), principal, METHOD, "", "", decisions, error.code)], wait=False
            )
            return error
        return None
