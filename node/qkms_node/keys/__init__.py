"""The cryptography of the KMS: secrets, the key hierarchy, wrapping and root mixing. Pure.

The ledger is copied to disks, witnesses and backups, so key material enters it only wrapped under a root, and
bound to its key and version. Randomness, nonces and times are arguments, so that tests can use known answers. The
exceptions are operations whose randomness the libraries generate themselves: encapsulation, OAEP, signatures, and
the key pairs of ECDSA, RSA and SLH-DSA.

Begin with `hierarchy/`. `schemes/` has the operations of each algorithm, and `encodings/` the formats of keys that
are imported or exported.
"""
