"""Bech32 (BIP 173) without its limit of 90 characters, as age writes recipients and identities."""

from collections.abc import Iterable

_ALPHABET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_GENERATOR = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_CHECK = 6


def encode(prefix: str, data: bytes) -> str:
    """The text for `data`, in lower case."""
    values = _convert_bits(data, 8, 5, pad=True)
    rest = _checksum([*_expand_prefix(prefix), *values, *[0] * _CHECK]) ^ 1
    check = [(rest >> 5 * (_CHECK - 1 - index)) & 31 for index in range(_CHECK)]
    return f"{prefix}1{''.join(_ALPHABET[value] for value in (*values, *check))}"


def decode(text: str) -> tuple[str, bytes]:
    """The inverse of `encode`, in either case. Raises ValueError."""
    if text not in (text.lower(), text.upper()):
        raise ValueError("it mixes upper and lower case")
    prefix, one, rest = text.lower().rpartition("1")
    if not one or not prefix or len(rest) < _CHECK or set(rest) - set(_ALPHABET):
        raise ValueError("it is not in Bech32")
    values = [_ALPHABET.index(letter) for letter in rest]
    if _checksum([*_expand_prefix(prefix), *values]) != 1:
        raise ValueError("its checksum is wrong")
    return prefix, bytes(_convert_bits(values[:-_CHECK], 5, 8, pad=False))


def _checksum(values: Iterable[int]) -> int:
    found = 1
    for value in values:
        top = found >> 25
        found = (found & 0x1FFFFFF) << 5 ^ value
        for index, factor in enumerate(_GENERATOR):
            found ^= factor if top >> index & 1 else 0
    return found


def _expand_prefix(prefix: str) -> list[int]:
    return [*(ord(letter) >> 5 for letter in prefix), 0, *(ord(letter) & 31 for letter in prefix)]


def _convert_bits(values: Iterable[int], size: int, new_size: int, *, pad: bool) -> list[int]:
    """Splits numbers of `size` bits into numbers of `new_size` bits. Raises ValueError for surplus bits."""
    accumulator = 0
    bits = 0
    groups = []
    for value in values:
        accumulator = accumulator << size | value
        bits = bits + size
        while bits >= new_size:
            bits -= new_size
            groups.append(accumulator >> bits & (1 << new_size) - 1)
        accumulator &= (1 << bits) - 1
    if pad and bits:
        groups.append(accumulator << new_size - bits)
    elif not pad and (bits >= size or accumulator):
        raise ValueError("it has bits left over")
    return groups
