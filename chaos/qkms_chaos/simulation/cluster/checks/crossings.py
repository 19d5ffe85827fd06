"""Watches for calls that carry a secret from a client's true site to a node in another."""

from qkms.endpoints import LEFT_SITE
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.rpc.call import ServerCall

# Not the SDK's table, which is under test.
_SECRET = ("CryptoService/", "SessionService/", "/Export", "/Import", "Token", "/SetRecovery", "/OpenRecovery")


class Crossings:
    """Checks the invariant `secrets-stay-in-site` for the processes in `Cluster.may_leave`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        cluster.transport.observers.append(self)

    def call_began(self, node: str, call: ServerCall) -> None:
        cluster = self._cluster
        client = call.client
        if client not in cluster.may_leave or not _carries_secret(call.method):
            return
        if cluster.plan.topology.share_site(cluster.transport.sites[client], node):
            return
        if not cluster.may_leave[client]:
            cluster.runtime.breach(
                "secrets-stay-in-site", f"{client} must stay, but sends {call.method} to {node}"
            )
        elif LEFT_SITE not in dict(call.metadata):
            cluster.runtime.breach("secrets-stay-in-site", f"{client} sends {call.method} to {node} unannounced")
        else:
            cluster.runtime.reach("a client leaves its site")

    def responded(self, node: str, call: ServerCall, response: bytes) -> None:
        """Does nothing."""

    def call_ended(self, node: str, call: ServerCall) -> None:
        """Does nothing."""


def _carries_secret(method: str) -> bool:
    return any(part in method for part in _SECRET) and not method.endswith(("/GetPublicKey", "/ListTokens"))
