"""A node's audit key pair: Ed25519 and ML-DSA-65, created at the first start and sealed beside the audit files.

Both sign each anchor, so a forger must break both. The private keys (32-byte seeds) are sealed like the root
store. In mode peers, which stores nothing, each start creates a new key. Anyone who controls the node can sign
with its key: a signature proves only that records were not changed after they were anchored.
"""

import secrets
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA65PrivateKey

from qkms.audit import AuditPublicKey, Head, SignedHead, statement
from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms_node.errors import QkmsError
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.seal import SealRejected

FILE_NAME = "key.sealed"
SEED_BYTES = 32


class _Seeds(msgspec.Struct, frozen=True):
    ed25519: bytes
    mldsa65: bytes

    def __repr__(self) -> str:
        return "_Seeds(redacted)"


class AuditKey:
    """Signs heads of this node's call chain."""

    def __init__(self, seeds: _Seeds, cluster_id: str, node_id: str) -> None:
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._ed25519 = Ed25519PrivateKey.from_private_bytes(seeds.ed25519)
        self._mldsa65 = MLDSA65PrivateKey.from_seed_bytes(seeds.mldsa65)
        self.public = AuditPublicKey(
            self._ed25519.public_key().public_bytes_raw(), self._mldsa65.public_key().public_bytes_raw()
        )

    def sign(self, head: Head) -> SignedHead:
        """Signs a head with both keys."""
        data = statement(self._cluster_id, self._node_id, self.public.key_id, head)
        return SignedHead(
            self._node_id, self.public.key_id, head, self._ed25519.sign(data), self._mldsa65.sign(data)
        )


async def load_audit_key(folder: Path, roots: RootStore, cluster_id: str, node_id: str) -> AuditKey:
    """Loads the key in `folder`, or creates and durably stores one.

    Raises QkmsError AUDIT_KEY_UNKNOWN or SEALED, SealError, OSError.
    """
    path = folder / FILE_NAME
    if not lookup.exists(path) or not roots.stores:
        generated = _Seeds(secrets.token_bytes(SEED_BYTES), secrets.token_bytes(SEED_BYTES))
        if not roots.stores:
            return AuditKey(generated, cluster_id, node_id)
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        replace_durably(path, await roots.encrypt_local(msgspec.msgpack.encode(generated), "audit"))
    try:
        seeds = msgspec.msgpack.decode(await roots.decrypt_local(path.read_bytes(), "audit"), type=_Seeds)
        return AuditKey(seeds, cluster_id, node_id)
    except (SealRejected, msgspec.MsgspecError, ValueError) as error:
        # Not chained: the text of the error might contain the seeds.
        raise QkmsError(
            "AUDIT_KEY_UNKNOWN",
            f"{path} cannot be decrypted with this node's seal ({type(error).__name__}); restore the seal's key, "
            "or move the audit folder aside to start a new chain under a new key",
        ) from None
