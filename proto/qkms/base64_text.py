"""Decodes base64 in the same way on every Python.

The standard library's decoders differ between releases in the padding and the characters that they accept. A text
must not mean one thing at one node and another at the next.
"""

import binascii

_TO_STANDARD = str.maketrans("-_", "+/")


def decode_standard(text: str) -> bytes:
    """Decodes padded base64. Raises ValueError.

    Padding after a complete group, as in `AAAA=`, is ignored, because old journals must replay as they did.
    """
    digits = text.rstrip("=")
    is_complete = bool(digits) and len(digits) % 4 == 0
    return binascii.a2b_base64(digits if is_complete else text, strict_mode=True)


def decode_url_safe(text: str) -> bytes:
    """Decodes base64 in either alphabet, with or without padding, and ignores white space. Raises ValueError."""
    digits = "".join(text.split()).rstrip("=").translate(_TO_STANDARD)
    return binascii.a2b_base64(digits + "=" * (-len(digits) % 4), strict_mode=True)
