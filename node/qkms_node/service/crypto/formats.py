"""Chooses the format of a version's ciphertexts: native (`qkms.crypto.ciphertext`) or `keys.schemes.vault_format`.

The version's record decides, never the ciphertext. Vault's format does not name the version, so only Vault's API,
which adds `vault:vN:`, writes it.
"""

from collections.abc import Mapping
from contextlib import suppress

from qkms.base64_text import decode_standard
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.keys.origin import Format
from qkms_node.keys.schemes.scheme import Scheme
from qkms_node.keys.schemes.vault_format import VaultCipher
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord
from qkms_node.service.keys.versions import Usable

VAULT_PAIR = "context"
"""The name of the pair that holds the context of Vault's API, in base64."""


def has_vault_format(version: VersionRecord) -> bool:
    """Whether the version's ciphertexts are in Vault's format."""
    return (origin := version.origin) is not None and origin.format is Format.VAULT


def is_derived(key: KeyRecord) -> bool:
    """Whether the key is derived in Vault's sense."""
    return key.transit.derived if key.transit else False


def is_convergent(key: KeyRecord) -> bool:
    """Whether equal messages must have equal ciphertexts."""
    return key.transit.convergent if key.transit else False


def require_native(used: Usable[Scheme], operation: str) -> None:
    """Refuses a version in Vault's format. Raises QkmsError ALGORITHM_UNSUITABLE."""
    if has_vault_format(used.version):
        problem = (
            f"has version {used.version.version} in Vault's format, which cannot {operation} through this API"
        )
        raise _unsuitable(used.key, operation, f"{problem}; rotate the key, and rewrap its data")


def require_plain_gcm(used: Usable[Scheme], operation: str) -> None:
    """For leases and XKS, which encrypt with AES-256-GCM and random nonces. Raises like `require_native`."""
    require_native(used, operation)
    if used.key.algorithm != "AES_256_GCM" or is_convergent(used.key):
        kind = "is convergent" if is_convergent(used.key) else f"has algorithm {used.key.algorithm}"
        raise _unsuitable(used.key, operation, f"{kind}; to {operation}, use a plain key of AES_256_GCM")


def build_vault_cipher(used: Usable[Scheme], context: Mapping[str, str]) -> VaultCipher:
    """The cipher of a version in Vault's format. Raises InvalidField for a context that it cannot bind."""
    name = f"keys/{used.key.key_id}/versions/{used.version.version}"
    if not is_derived(used.key):
        if context:
            raise InvalidField(
                "context", f"is not part of ciphertexts of {name}, which is from Vault; leave it out"
            )
        return VaultCipher(used.key.algorithm, used.material)
    decoded = b""
    with suppress(ValueError):
        decoded = decode_standard(context.get(VAULT_PAIR, ""))
    if not decoded or len(context) > 1:
        raise InvalidField(
            "context", f"must be Vault's context in base64, as the only pair {VAULT_PAIR!r}: {name} is derived"
        )
    return VaultCipher(used.key.algorithm, used.material, decoded)


def _unsuitable(key: KeyRecord, operation: str, problem: str) -> QkmsError:
    return QkmsError(
        "ALGORITHM_UNSUITABLE",
        f"keys/{key.key_id} {problem}",
        algorithm=key.algorithm,
        operation=operation,
        operations="decrypt",
    )
