"""Describes a key version that has protected data elsewhere, so that this data stays usable. Pure."""

from enum import IntEnum

import msgspec


class Format(IntEnum):
    """The format of a version's ciphertexts, and the way its keys are derived."""

    NATIVE = 1
    VAULT = 2


class Origin(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A version without an origin is native, and was made under its own key id.

    `key_id`: of a native version that was restored under another id, the one that its data is bound to.
    `hmac_key`: Vault's separate HMAC key, encrypted under a key derived from the material.
    """

    format: Format
    key_id: str = ""
    hmac_key: bytes = b""
