"""Validates imported RSA private keys (NIST SP 800-56B Rev. 2, 6.4.1.2; all CRT numbers are required).

| check | source |
|---|---|
| n has the required size, e = 65537; for keys of Vault and KMIP, any odd e below 2^32 | |
| p and q have half the size of n each, n = p q | FIPS 186-5, A.1.1 |
| p and q differ in their first 100 bits (against Fermat factoring) | FIPS 186-5, A.1.1 |
| d is the inverse of e and longer than half of n (against Wiener's attack) | FIPS 186-5, A.1.1 |
| dP, dQ and qInv match d, p, q (otherwise a signature reveals a factor) | RFC 8017, 3.2 |
| n does not come from Infineon's vulnerable library (CVE-2017-15361) | Nemec et al., CCS 2017 |
| p and q are prime: Miller-Rabin, random bases | FIPS 186-5, B.3.1 |

The library does only some of these checks when it loads a key, and does not say which
one failed. They are not constant-time, but run only once per import, with random bases.
"""

import math

from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateNumbers

from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.schemes.scheme import RandomBytes

EXPONENT = 65537
ANY_EXPONENT = range(3, 1 << 32, 2)
ROUNDS = 32
"""Miller-Rabin rounds. A crafted composite passes with probability 2^-64, and only harms its owner's key."""
_DIFFERING_BITS = 100
_INFINEON_BOUND = 702
"""Infineon's primes are powers of 65537 modulo each prime up to 701, at 2048 bits and more."""


def check_rsa(numbers: RSAPrivateNumbers, bits: int, random: RandomBytes, *, any_exponent: bool = False) -> None:
    """Raises MaterialRejected unless `numbers` are a valid key whose modulus has `bits` bits."""
    n = numbers.public_numbers.n
    e = numbers.public_numbers.e
    if n.bit_length() != bits:
        raise MaterialRejected(f"its RSA modulus has {n.bit_length()} bits; the key takes {bits}")
    if e not in ANY_EXPONENT and any_exponent:
        raise MaterialRejected("its public exponent is not an odd number from 3 to 2^32")
    if e != EXPONENT and not any_exponent:
        raise MaterialRejected(f"its public exponent is not {EXPONENT}; the algorithm RSA_{bits} takes others")
    _check_factors(numbers.p, numbers.q, n, bits)
    _check_exponents(numbers, bits)
    if _of_infineon(n):
        raise MaterialRejected("it comes from a library whose keys can be factored (CVE-2017-15361)")
    for factor in (numbers.p, numbers.q):
        if not is_prime(factor, random):
            raise MaterialRejected("one of its RSA factors is not prime")


def is_prime(number: int, random: RandomBytes) -> bool:
    """Returns True if an odd number above 3 passes the Miller-Rabin test."""
    odd = number - 1
    twos = 0
    while odd % 2 == 0:
        odd = odd // 2
        twos = twos + 1
    for _ in range(ROUNDS):
        # Use eight bytes more than the number has, so that the result is nearly uniform.
        base = 2 + int.from_bytes(random(number.bit_length() // 8 + 8), "big") % (number - 3)
        power = pow(base, odd, number)
        if power in (1, number - 1):
            continue
        for _ in range(twos - 1):
            power = power * power % number
            if power == number - 1:
                break
        else:
            return False
    return True


def _check_factors(p: int, q: int, n: int, bits: int) -> None:
    if p * q != n or not p.bit_length() == q.bit_length() == bits // 2 or not p & q & 1:
        raise MaterialRejected("its RSA factors do not match its modulus; it is damaged or mixes two keys")
    if abs(p - q).bit_length() <= bits // 2 - _DIFFERING_BITS:
        raise MaterialRejected("its RSA factors are so close to each other that its modulus can be factored")


def _check_exponents(numbers: RSAPrivateNumbers, bits: int) -> None:
    p = numbers.p
    q = numbers.q
    d = numbers.d
    order = math.lcm(p - 1, q - 1)
    if d * numbers.public_numbers.e % order != 1:
        raise MaterialRejected("its private and public exponents do not match; it is damaged or mixes two keys")
    if (d % order).bit_length() <= bits // 2:
        raise MaterialRejected("its private exponent is so short that it can be computed from the public key")
    if (numbers.dmp1, numbers.dmq1) != (d % (p - 1), d % (q - 1)) or numbers.iqmp * q % p != 1:
        raise MaterialRejected("its RSA-CRT numbers do not match its factors; it is damaged or mixes two keys")


def _of_infineon(n: int) -> bool:
    return all(n % prime in _powers(prime) for prime in _odd_primes(_INFINEON_BOUND))


def _powers(prime: int) -> set[int]:
    found = {1}
    power = EXPONENT % prime
    while power not in found:
        found.add(power)
        power = power * EXPONENT % prime
    return found


def _odd_primes(bound: int) -> list[int]:
    return [n for n in range(3, bound, 2) if all(n % d for d in range(3, math.isqrt(n) + 1, 2))]
