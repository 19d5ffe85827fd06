"""Distinguished Encoding Rules (ITU-T X.690, 10): the subset that private keys and SLH-DSA need.

Parsing is strict: one-byte tags, definite lengths in their shortest form, at most
65535 bytes. Error messages never quote the input, which may be secret.
"""

from qkms.errors import InvalidInput

INTEGER = 0x02
BIT_STRING = 0x03
OCTET_STRING = 0x04
OBJECT_IDENTIFIER = 0x06
SEQUENCE = 0x30
_MAX_LENGTH = 0xFFFF


def tlv(tag: int, content: bytes) -> bytes:
    """Encodes one element. Raises InvalidInput for content of more than 65535 bytes."""
    size = len(content)
    if size > _MAX_LENGTH:
        raise InvalidInput(f"an element has {size} bytes; the maximum is 65535")
    if size < 0x80:
        return bytes([tag, size]) + content
    length = size.to_bytes(1 if size < 0x100 else 2, "big")
    return bytes([tag, 0x80 | len(length)]) + length + content


def whole(data: bytes, tag: int) -> bytes:
    """Returns the content of the only element in `data`. Raises InvalidInput, also if bytes follow it."""
    content, rest = first(data, tag)
    if rest:
        raise InvalidInput(f"{len(rest)} bytes follow the end of the encoding")
    return content


def first(data: bytes, tag: int) -> tuple[bytes, bytes]:
    """Returns the content of the first element, and the bytes after it. Raises InvalidInput."""
    if data[:1] != bytes([tag]):
        raise InvalidInput("the encoding has an unexpected or missing element")
    size, begin = _length(data)
    end = begin + size
    if end > len(data):
        raise InvalidInput("the encoding is truncated")
    return data[begin:end], data[end:]


def begins_with(data: bytes, tag: int) -> bool:
    """Returns True if the first element has this tag."""
    return data[:1] == bytes([tag])


def _length(data: bytes) -> tuple[int, int]:
    if len(data) < 2:
        raise InvalidInput("the encoding is truncated")
    if data[1] < 0x80:
        return data[1], 2
    octets = data[1] & 0x7F
    size = int.from_bytes(data[2 : 2 + octets], "big")
    if octets not in (1, 2) or len(data) < 2 + octets or size < (0x80 if octets == 1 else 0x100):
        raise InvalidInput("the encoding has a length that is indefinite, too large or not in its shortest form")
    return size, 2 + octets
