"""Data formats of SKIP (draft-cisco-skip-02), with the draft's field names.

Keys, key ids and random strings travel as hexadecimal digits. A Struct that holds a secret has a redacted repr.
Sizes are in bits.
"""

import msgspec

DEFAULT_BITS = 256
"""The default of `size` and `minentropy`."""


class Capabilities(msgspec.Struct, frozen=True):
    """Response to /capabilities: what the KME offers, its id, and the systems it shares keys with."""

    entropy: bool
    key: bool
    algorithm: str
    localSystemID: str  # noqa: N815
    remoteSystemID: list[str]  # noqa: N815


class Key(msgspec.Struct, frozen=True):
    """Response to /key and /key/{keyId}."""

    keyId: str  # noqa: N815
    key: str

    def __repr__(self) -> str:
        return f"Key(keyId={self.keyId!r}, key=<redacted>)"


class Entropy(msgspec.Struct, frozen=True):
    """Response to /entropy: random bytes with at least `minentropy` bits."""

    randomStr: str  # noqa: N815
    minentropy: int

    def __repr__(self) -> str:
        return f"Entropy(randomStr=<redacted>, minentropy={self.minentropy})"
