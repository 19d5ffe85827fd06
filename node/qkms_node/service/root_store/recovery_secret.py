"""Wraps and unwraps the recovery secret, like the material of a key version."""

import secrets

from qkms_node.keys.hierarchy.version import NONCE_BYTES, VersionBinding, unwrap_version, wrap_version
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.commands import WrappedSecret
from qkms_node.ledger.roots.exposure import get_recovery
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State
from qkms_node.service.root_store.roots import RootStore


def wrap_secret(roots: RootStore, root: RootRecord, set_id: str, secret: bytes) -> WrappedSecret:
    """Raises QkmsError SEALED, ROOT_NOT_READY."""
    with VersionSecret(secret) as material:
        nonce = secrets.token_bytes(NONCE_BYTES)
        wrapped = wrap_version(roots.kek(root), material, bind_secret(set_id, root.epoch), nonce)
    return WrappedSecret(root.epoch, root.commitment, wrapped)


def unwrap_secret(roots: RootStore, state: State) -> bytes:
    """The secret of the current recovery key; empty if there is none. Raises QkmsError SEALED, ROOT_NOT_READY."""
    recovery = get_recovery(state)
    if recovery is None or not recovery.secret:
        return b""
    root = state.roots[recovery.secret.epoch]
    with unwrap_version(
        roots.kek(root), recovery.secret.wrapped, bind_secret(recovery.set_id, root.epoch)
    ) as material:
        return bytes(material.reveal())


def bind_secret(set_id: str, epoch: int) -> VersionBinding:
    """What a wrapped secret is bound to. That is not the cluster's id, which a restore may change."""
    return VersionBinding(f"@recovery-{set_id}", 1, "RECOVERY_SECRET", epoch)
