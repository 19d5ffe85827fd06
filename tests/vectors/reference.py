"""The constructions once more, from their standards, with hashlib, hmac and integers only.

Shares nothing with the product: neither its code nor the libraries it calls.
Slow and not constant time: for test vectors only. AES (FIPS 197), GCM
(NIST SP 800-38D), ChaCha20-Poly1305 (RFC 8439), HKDF (RFC 5869), X25519 (RFC 7748).
"""

import hashlib
import hmac
import struct

P25519 = 2**255 - 19
GCM_POLYNOMIAL = 0xE1 << 120


def lp(*parts: bytes) -> bytes:
    """Each part after its length in two bytes, big-endian."""
    return b"".join(struct.pack(">H", len(part)) + part for part in parts)


def number(value: int) -> bytes:
    """Eight bytes, big-endian."""
    return struct.pack(">Q", value)


def sha256(data: bytes) -> bytes:
    """SHA-256."""
    return hashlib.sha256(data).digest()


def mac(key: bytes, data: bytes) -> bytes:
    """HMAC-SHA-256, which is also HKDF-Extract(salt, IKM)."""
    return hmac.new(key, data, hashlib.sha256).digest()


def expand(prk: bytes, info: bytes, length: int) -> bytes:
    """HKDF-Expand, RFC 5869, 2.3."""
    output = b""
    block = b""
    count = 1
    while len(output) < length:
        block = mac(prk, block + info + bytes([count]))
        output += block
        count += 1
    return output[:length]


def sample(text: str, length: int) -> bytes:
    """Made-up bytes that anyone can make again: SHA-256 of the text and a counter."""
    return b"".join(sha256(f"{text}/{i}".encode()) for i in range(length // 32 + 1))[:length]


def x25519(scalar: bytes, u: bytes) -> bytes:
    """RFC 7748, 5: the Montgomery ladder."""
    k = int.from_bytes(scalar, "little") & ~(7 | 1 << 255) | 1 << 254
    x1 = int.from_bytes(u, "little") & (1 << 255) - 1
    x2 = 1
    z2 = 0
    x3 = x1
    z3 = 1
    swap = 0
    for t in reversed(range(255)):
        bit = k >> t & 1
        if swap ^ bit:
            x2, x3, z2, z3 = x3, x2, z3, z2
        swap = bit
        a = x2 + z2
        b = x2 - z2
        c = x3 + z3
        d = x3 - z3
        aa = a * a % P25519
        bb = b * b % P25519
        da = d * a
        cb = c * b
        x3 = (da + cb) ** 2 % P25519
        z3 = x1 * (da - cb) ** 2 % P25519
        x2 = aa * bb % P25519
        z2 = (aa - bb) * (aa + 121665 * (aa - bb)) % P25519
    if swap:
        x2 = x3
        z2 = z3
    return (x2 * pow(z2, P25519 - 2, P25519) % P25519).to_bytes(32, "little")


def _times(a: int, b: int) -> int:
    """Product in AES's field, modulo x^8 + x^4 + x^3 + x + 1."""
    product = 0
    while b:
        product ^= a if b & 1 else 0
        a = a << 1 ^ (0x11B if a & 0x80 else 0)
        b >>= 1
    return product


def _substitution() -> bytes:
    box = []
    for value in range(256):
        inverse = next((i for i in range(256) if _times(value, i) == 1), 0)
        rotated = [(inverse << n | inverse >> (8 - n)) & 0xFF for n in range(5)]
        box.append(rotated[0] ^ rotated[1] ^ rotated[2] ^ rotated[3] ^ rotated[4] ^ 0x63)
    return bytes(box)


SBOX = _substitution()


def _round_keys(key: bytes) -> list[bytes]:
    words = [key[i : i + 4] for i in range(0, len(key), 4)]
    constant = 1
    width = len(words)
    for i in range(width, 4 * (width + 7)):
        word = words[-1]
        if i % width == 0:
            word = bytes(SBOX[b] for b in word[1:] + word[:1])
            word = bytes([word[0] ^ constant]) + word[1:]
            constant = _times(constant, 2)
        elif width == 8 and i % 8 == 4:
            word = bytes(SBOX[b] for b in word)
        words.append(bytes(a ^ b for a, b in zip(word, words[-width], strict=True)))
    return [b"".join(words[i : i + 4]) for i in range(0, len(words), 4)]


def aes(key: bytes, block: bytes) -> bytes:
    """FIPS 197: one block under a key of 16, 24 or 32 bytes."""
    keys = _round_keys(key)
    state = bytes(a ^ b for a, b in zip(block, keys[0], strict=True))
    for turn in range(1, len(keys)):
        state = bytes(SBOX[b] for b in state)
        state = bytes(state[(i + 4 * (i % 4)) % 16] for i in range(16))
        if turn < len(keys) - 1:
            state = b"".join(_mixed(state[i : i + 4]) for i in range(0, 16, 4))
        state = bytes(a ^ b for a, b in zip(state, keys[turn], strict=True))
    return state


def _mixed(column: bytes) -> bytes:
    return bytes(
        _times(column[i], 2) ^ _times(column[(i + 1) % 4], 3) ^ column[(i + 2) % 4] ^ column[(i + 3) % 4]
        for i in range(4)
    )


def gcm_product(x: int, y: int) -> int:
    """SP 800-38D, 6.3: the product of two blocks."""
    z = 0
    for i in range(127, -1, -1):
        z ^= y if x >> i & 1 else 0
        y = y >> 1 ^ (GCM_POLYNOMIAL if y & 1 else 0)
    return z


def blocks(data: bytes) -> list[int]:
    """The blocks of data padded with zeros to whole blocks."""
    return [int.from_bytes(data[i : i + 16].ljust(16, b"\0"), "big") for i in range(0, len(data), 16)]


def ghash_blocks(aad: bytes, ciphertext: bytes) -> list[int]:
    """What GHASH runs over: AAD, ciphertext, and their lengths in bits."""
    return [*blocks(aad), *blocks(ciphertext), len(aad) * 8 << 64 | len(ciphertext) * 8]


def _ghash(h: int, items: list[int]) -> int:
    y = 0
    for item in items:
        y = gcm_product(y ^ item, h)
    return y


def gcm_stream(key: bytes, nonce: bytes, data: bytes) -> bytes:
    """The counter mode of GCM: encrypts and decrypts, checks nothing."""
    stream = b"".join(aes(key, nonce + struct.pack(">I", i)) for i in range(2, 2 + len(blocks(data))))
    return bytes(a ^ b for a, b in zip(data, stream, strict=False))


def gcm_tag(key: bytes, nonce: bytes, aad: bytes, ciphertext: bytes) -> bytes:
    """The tag of a ciphertext."""
    h = int.from_bytes(aes(key, bytes(16)), "big")
    mask = int.from_bytes(aes(key, nonce + struct.pack(">I", 1)), "big")
    return (_ghash(h, ghash_blocks(aad, ciphertext)) ^ mask).to_bytes(16, "big")


def gcm_seal(key: bytes, nonce: bytes, plaintext: bytes, aad: bytes = b"") -> bytes:
    """AES-256-GCM: ciphertext and tag."""
    ciphertext = gcm_stream(key, nonce, plaintext)
    return ciphertext + gcm_tag(key, nonce, aad, ciphertext)


def _chacha_block(key: bytes, counter: int, nonce: bytes) -> bytes:
    start = struct.unpack("<16I", b"expand 32-byte k" + key + struct.pack("<I", counter) + nonce)
    x = list(start)
    columns = [(i, 4 + i, 8 + i, 12 + i) for i in range(4)]
    diagonals = [(i, 4 + (i + 1) % 4, 8 + (i + 2) % 4, 12 + (i + 3) % 4) for i in range(4)]
    for a, b, c, d in (columns + diagonals) * 10:
        for total, term, mixed, shift in ((a, b, d, 16), (c, d, b, 12), (a, b, d, 8), (c, d, b, 7)):
            x[total] = (x[total] + x[term]) % 2**32
            word = x[mixed] ^ x[total]
            x[mixed] = (word << shift | word >> 32 - shift) % 2**32
    return struct.pack("<16I", *((one + other) % 2**32 for one, other in zip(x, start, strict=True)))


def chacha_seal(key: bytes, nonce: bytes, plaintext: bytes, aad: bytes = b"") -> bytes:
    """RFC 8439, 2.8: the ciphertext, then the tag."""
    stream = b"".join(_chacha_block(key, 1 + i, nonce) for i in range(len(plaintext) // 64 + 1))
    ciphertext = bytes(a ^ b for a, b in zip(plaintext, stream, strict=False))
    once = _chacha_block(key, 0, nonce)
    r = int.from_bytes(once[:16], "little") & 0x0FFFFFFC0FFFFFFC0FFFFFFC0FFFFFFF
    data = b"".join(part + bytes(-len(part) % 16) for part in (aad, ciphertext))
    data += struct.pack("<QQ", len(aad), len(ciphertext))
    total = 0
    for at in range(0, len(data), 16):
        total = (total + int.from_bytes(data[at : at + 16] + b"\x01", "little")) * r % (2**130 - 5)
    return ciphertext + ((total + int.from_bytes(once[16:32], "little")) % 2**128).to_bytes(16, "little")
