"""The states that a long campaign must reach. If one is missed, the episodes no longer test what they should."""

from qkms_chaos.simulation.cluster.checks.effects import describe_served
from qkms_chaos.simulation.cluster.checks.logs import RARE_EVENTS
from qkms_chaos.simulation.cluster.qkd.network import RARE_STATES as OF_KMES

SERVED = (
    "KeyService/WatchKeys",
    *(f"CryptoService/{name}" for name in ("LeaseKey", "Batch", "Stream")),
    *(f"SessionService/{verb}Session" for verb in ("Open", "Join", "Confirm", "Close")),
    *(f"ClusterService/{verb}Member" for verb in ("Add", "Promote", "Remove")),
    *(f"ClusterService/{name}" for name in ("GetStatus", "ListMembers", "TransferLeadership", "TrustWitness")),
    *(f"ClusterService/{name}" for name in ("GetTopology", "SetTopology", "RotateRoot", "Seal", "Unseal")),
    *(f"ClusterService/{verb}Recovery" for verb in ("Get", "Prepare", "Set")),
    *(f"ClusterService/{name}" for name in ("PrepareRestore", "RestoreBackup")),
    "EnrolService/Login",
)
"""The methods for which other tests rely on this simulation."""

RARE_STATES = (
    *RARE_EVENTS.values(),
    "a node stops on a full disk",
    "a node is rebuilt",
    "a member is promoted",
    "a member is removed",
    "a member is replaced",
    "a backup is restored",
    "overlapping frames are merged",
    "a client sees two restores",
    "a client leaves a sealed node",
    "a client leaves its site",
    "a majority serves beside a lost minority",
    "a pod has no fresh token",
    "a pod outlives the node that it lists",
    "a survivor continues alone",
    "an old majority returns",
    "a ciphertext's version is lost",
    "a watch continues into a new history",
    "a seal overlaps an unseal",
    "an outcome is unknown",
    "a retried request is replayed",
    "a stale node serves",
    "a lease outlives its revision",
    "a watch gives up",
    "a certificate is refused after a revocation",
    "a certificate is served beside a revocation",
    "a session is established",
    "a fresh key is delivered",
    "a version signs after its lead time",
    "a root passes within a site",
    "a root takes three hops",
    "a holder takes over from another",
    "a witness leads",
    "a witness is trusted",
    "a witness forges frames",
    "the topology is declared anew",
    "an eavesdropper opens a key of grade PQC",
    "an eavesdropper opens a recovery envelope",
    "an eavesdropper opens a backup",
    "an eavesdropper guesses imported material",
    "a recovery secret is stored",
    *OF_KMES,
    *map(describe_served, SERVED),
)
