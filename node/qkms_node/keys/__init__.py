"""The cryptography of the KMS: secrets, key hierarchy, wrapping, root mixing. Pure.

Randomness, nonces and times are arguments. The exceptions are operations whose
randomness the libraries generate themselves: encapsulation, OAEP, signatures, and
the key pairs of ECDSA, RSA and SLH-DSA.
"""
