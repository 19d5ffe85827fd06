"""Encodings in which a key might leak."""

import base64


def forms(key: bytes) -> list[bytes]:
    """The forms in which a key might be written."""
    encoded = base64.b64encode(key)
    return [
        key,
        key.hex().encode(),
        key.hex().upper().encode(),
        encoded,
        encoded.rstrip(b"="),
        base64.urlsafe_b64encode(key),
        base64.b64encode(key.hex().encode()),
    ]
