"""Imported RSA keys: every mismatched number and every known weakness is refused with its own message."""

import math
import secrets
from dataclasses import dataclass, replace
from functools import cache

import pytest
from cryptography.hazmat.primitives.asymmetric.rsa import (
    RSAPrivateNumbers,
    RSAPublicNumbers,
    generate_private_key,
)

from qkms_node.keys.encodings.rsa_soundness import EXPONENT, check_rsa, is_prime
from qkms_node.keys.errors import MaterialRejected

BITS = 3072
HALF = BITS // 2


@dataclass(frozen=True)
class Numbers:
    """The numbers of a private key, to be changed one by one."""

    p: int
    q: int
    d: int
    dmp1: int
    dmq1: int
    iqmp: int
    e: int
    n: int

    def key(self) -> RSAPrivateNumbers:
        public = RSAPublicNumbers(self.e, self.n)
        return RSAPrivateNumbers(self.p, self.q, self.d, self.dmp1, self.dmq1, self.iqmp, public)


def of_factors(p: int, q: int) -> Numbers:
    """Computes all numbers from the factors, prime or not. Raises ValueError if the exponent has no inverse."""
    d = pow(EXPONENT, -1, math.lcm(p - 1, q - 1))
    return Numbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), EXPONENT, p * q)


@cache
def drawn(number: int) -> Numbers:
    key = generate_private_key(EXPONENT, BITS).private_numbers()
    return Numbers(key.p, key.q, key.d, key.dmp1, key.dmq1, key.iqmp, EXPONENT, key.public_numbers.n)


def factor() -> int:
    """A random odd number, rarely prime. Its top bits are set, so that two of them give a modulus of full size."""
    return secrets.randbits(HALF) | 3 << (HALF - 2) | 1


def pair(draw_p: object = factor, draw_q: object = factor) -> Numbers:
    while True:
        try:
            return of_factors(draw_p(), draw_q())
        except ValueError:
            continue


def refusal(numbers: Numbers, bits: int = BITS) -> str:
    with pytest.raises(MaterialRejected) as refused:
        check_rsa(numbers.key(), bits, secrets.token_bytes)
    return str(refused.value)


@pytest.mark.slow
def test_a_generated_key_is_valid_with_either_private_exponent() -> None:
    key = drawn(0)
    check_rsa(key.key(), BITS, secrets.token_bytes)
    least = key.d % math.lcm(key.p - 1, key.q - 1)
    check_rsa(replace(key, d=least).key(), BITS, secrets.token_bytes)


def test_another_size_or_public_exponent_is_refused() -> None:
    assert "3072 bits; the key takes 4096" in refusal(drawn(0), 4096)
    assert "exponent" in refusal(replace(drawn(0), e=3))


def test_a_mixture_of_two_keys_is_refused() -> None:
    one, other = drawn(0), drawn(1)
    assert "do not match its modulus" in refusal(replace(one, n=other.n))
    assert "do not match its modulus" in refusal(replace(one, q=other.q))
    assert "do not match its modulus" in refusal(replace(one, p=one.n, q=1))
    assert "exponents do not match" in refusal(replace(one, d=other.d))
    for changed in (replace(one, dmp1=other.dmp1), replace(one, dmq1=one.dmp1), replace(one, iqmp=other.iqmp)):
        assert "CRT" in refusal(changed)


def test_factors_open_to_fermat_factoring_are_refused() -> None:
    p = pair().p  # not any factor: the exponent has no inverse if it divides p - 1, whatever q is
    near = iter(range(2, 10_000, 2))
    assert "so close" in refusal(pair(lambda: p, lambda: p + next(near)))


def test_a_private_exponent_open_to_wieners_attack_is_refused() -> None:
    while True:
        common = secrets.randbits(HALF - 5) | 1 << (HALF - 6)
        p = 48 * common // 2 * 2 + 1
        q = 32 * common // 2 * 2 + 1
        if p.bit_length() != HALF or q.bit_length() != HALF:
            continue
        try:
            made = of_factors(p, q)
        except ValueError:
            continue
        if made.d.bit_length() <= HALF and made.n.bit_length() == BITS:
            break
    assert "so short" in refusal(made)


def test_keys_of_infineons_vulnerable_library_are_refused() -> None:
    product = math.prod(n for n in range(3, 702, 2) if all(n % d for d in range(3, math.isqrt(n) + 1, 2)))

    def of_the_library() -> int:
        low = pow(EXPONENT, secrets.randbits(64), product)
        found = factor() // product * product + low
        return found if found % 2 else found + product

    assert "CVE-2017-15361" in refusal(pair(of_the_library, of_the_library))


def test_a_factor_that_is_not_prime_is_refused() -> None:
    # Two random odd numbers are both prime now and then; a square never is.
    assert "not prime" in refusal(pair(lambda: (math.isqrt(factor()) | 1) ** 2))


def test_primes_pass_and_pseudoprimes_fail() -> None:
    for prime in (5, 7, 65537, 2**127 - 1, drawn(0).p):
        assert is_prime(prime, secrets.token_bytes), prime
    carmichael = 561
    strong_to_many_bases = 3825123056546413051
    for composite in (9, 25, carmichael, strong_to_many_bases, (2**127 - 1) * (2**89 - 1)):
        assert not is_prime(composite, secrets.token_bytes), composite
