"""Turns the signing parameters of Vault's API into the options of a scheme. Pure.

| the request names no | key with Vault's defaults | other key |
|---|---|---|
| hash | signs with SHA-256; verifies that and its own | signs with its own; verifies that and SHA-256 |
| salt | signs with the longest; verifies any | signs with one as long as the hash; verifies any |

So a key verifies what it has signed through either API, and what Vault signed before the key was imported.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes.hashes import HASHES, NO_HASH
from qkms_node.keys.schemes.rsa import RsaGeneral, RsaPss
from qkms_node.keys.schemes.scheme import AUTO_SALT, PKCS1V15, PSS, SignatureOptions, SignatureScheme
from qkms_node.keys.schemes.signing import Ecdsa, Ed25519

DEFAULT_HASH = "sha2-256"
SALT_AUTO, SALT_HASH = 0, -1
"""Vault's numbers for `auto` and `hash`."""


@dataclass(frozen=True, slots=True)
class TransitOptions:
    """The parameters as the request has them. As in Vault, those for another type of key have no effect."""

    hash_name: str = ""
    prehashed: bool = False
    padding: str = ""
    salt: int | None = None
    jws: bool = False


def choose_to_sign(scheme: SignatureScheme, asked: TransitOptions, *, vault_defaults: bool) -> SignatureOptions:
    """The options for a new signature. Raises InputRefused."""
    if vault_defaults and isinstance(scheme, Ed25519) and asked.hash_name == "sha2-512":
        raise InputRefused("hash_algorithm", "asks for Ed25519ph, which is not supported; leave it out")
    return _choose(scheme, asked, vault_defaults=vault_defaults)


def choose_to_verify(
    scheme: SignatureScheme, asked: TransitOptions, signature: bytes, *, vault_defaults: bool
) -> list[SignatureOptions]:
    """Returns the options to try in turn. A signature is valid if any of them verifies it. Raises InputRefused."""
    is_open = _has_two_defaults(scheme) and not (asked.hash_name or asked.prehashed)
    if vault_defaults:
        if isinstance(scheme, Ecdsa) and not asked.jws:
            _require_der(signature)
        as_vault = choose_to_sign(scheme, asked, vault_defaults=True)
        return [as_vault, replace(as_vault, hash_name=scheme.hash_name)] if is_open else [as_vault]
    as_vault = _choose(scheme, asked, vault_defaults=True)
    if is_open:
        return [replace(as_vault, hash_name=scheme.hash_name), as_vault]
    is_former_rsa = isinstance(scheme, RsaPss) and not isinstance(scheme, RsaGeneral)
    if is_former_rsa and as_vault.hash_name == DEFAULT_HASH and as_vault.salt not in (None, AUTO_SALT):
        return [as_vault, replace(as_vault, salt=None)]  # earlier releases ignored `salt_length`
    return [as_vault]


def add_vaults_default(scheme: SignatureScheme, options: SignatureOptions) -> list[SignatureOptions]:
    """Like `choose_to_verify`, for a call of CryptoService on a key with Vault's defaults."""
    if _has_two_defaults(scheme) and not (options.hash_name or options.digested):
        return [options, replace(options, hash_name=DEFAULT_HASH)]
    return [options]


def verify_any(
    scheme: SignatureScheme,
    public_key: bytes,
    message: bytes,
    signature: bytes,
    candidates: Sequence[SignatureOptions],
) -> bool:
    """Returns True if the signature is valid under one of the options."""
    return any(scheme.verify(public_key, message, signature, options) for options in candidates)


def _has_two_defaults(scheme: SignatureScheme) -> bool:
    """Returns whether the scheme's default hash differs between Vault's API and the native one.

    That holds only for ECDSA on the larger curves. RSA keys with Vault's defaults use SHA-256 in both APIs, and
    verify any salt.
    """
    return isinstance(scheme, Ecdsa) and scheme.hash_name != DEFAULT_HASH


def _choose(scheme: SignatureScheme, asked: TransitOptions, *, vault_defaults: bool) -> SignatureOptions:
    hash_name = asked.hash_name or (DEFAULT_HASH if vault_defaults else "")
    if isinstance(scheme, Ecdsa):  # Vault signs a digest of any length, whichever hash is named
        return SignatureOptions(
            asked.prehashed, raw=asked.jws, hash_name=NO_HASH if asked.prehashed else hash_name
        )
    if isinstance(scheme, RsaPss):
        if asked.padding not in ("", PSS, PKCS1V15):
            raise InputRefused("signature_algorithm", f"must be {PSS} or {PKCS1V15}")
        options = SignatureOptions(asked.prehashed, hash_name=hash_name, padding=asked.padding)
        if asked.padding == PKCS1V15 or (asked.salt is None and not vault_defaults):
            return options
        if asked.salt == SALT_HASH:
            return replace(options, salt=HASHES[hash_name or scheme.hash_name].digest_size)
        return replace(options, salt=asked.salt or AUTO_SALT)
    if asked.prehashed and not scheme.digest_bytes:
        raise InputRefused("prehashed", "is not supported by this type of key; send the message")
    if hash_name not in ("", DEFAULT_HASH) and not isinstance(scheme, Ed25519):
        raise InputRefused("hash_algorithm", "cannot be chosen for this type of key; leave it out")
    return SignatureOptions(asked.prehashed)


def _require_der(signature: bytes) -> None:
    try:
        decode_dss_signature(signature)
    except ValueError:
        raise InputRefused("signature", "is not an ECDSA signature in DER; check marshaling_algorithm") from None
