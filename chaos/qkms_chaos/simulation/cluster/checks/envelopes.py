"""Records every root envelope that a node makes, whatever it then does with it."""

from dataclasses import dataclass, field

from qkms.crypto.hybrid_encryption import Purpose, encrypt_to
from qkms.crypto.kem import HybridPublicKey
from qkms.crypto.labels import RECOVERY_ROOT
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.keys.hierarchy.root import commitment
from qkms_node.keys.hierarchy.root_envelope import Binding, RootEnvelope, wrap_root
from qkms_node.keys.secret import QkdSecret, RootSecret


@dataclass(frozen=True)
class Wrapped:
    """An envelope for a node, which the machine `maker` made. All but `qkd_key` is public."""

    maker: str
    commitment: bytes
    bound: Binding
    public: HybridPublicKey
    envelope: RootEnvelope
    qkd_key: bytes = field(repr=False)


@dataclass(frozen=True)
class WrappedForRecovery:
    """An envelope for the recovery key. All of it is public."""

    purpose: Purpose
    public: HybridPublicKey
    sealed: bytes


class Envelopes:
    """Create it before any node starts."""

    def __init__(self, runtime: Runtime) -> None:
        self.for_nodes: list[Wrapped] = []
        self.for_recovery: list[WrappedForRecovery] = []

        def watch_wrap(
            root: RootSecret, bound: Binding, public: HybridPublicKey, psk: QkdSecret | None
        ) -> RootEnvelope:
            envelope = wrap_root(root, bound, public, psk)
            key = b"" if psk is None else bytes(psk.reveal())
            self.for_nodes.append(
                Wrapped(
                    runtime.current.name,
                    commitment(root, bound.cluster_id, bound.epoch),
                    bound,
                    public,
                    envelope,
                    key,
                )
            )
            return envelope

        def watch_encrypt(
            public: HybridPublicKey, payload: bytes | memoryview, purpose: Purpose, secret: bytes = b""
        ) -> bytes:
            sealed = encrypt_to(public, payload, purpose, secret)
            if purpose[0] == RECOVERY_ROOT:
                self.for_recovery.append(WrappedForRecovery(purpose, public, sealed))
            return sealed

        runtime.substitute(wrap_root, watch_wrap)
        runtime.substitute(encrypt_to, watch_encrypt)
