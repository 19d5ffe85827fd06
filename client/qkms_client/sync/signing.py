"""CryptoService: signatures, MACs, public keys, key encapsulation."""

# Generated from aio/signing.py by `make sync-client`: edit that file.
from collections.abc import Iterable

from qkms_client.consistency import Consistency
from qkms_client.flows import signing
from qkms_client.sync.runner import Runner
from qkms_client.types import Key, Mac, PublicKey, Signature, Verification
from qkms_client.types.arguments import Octets
from qkms_client.types.secret import Decapsulated, Encapsulated


class SigningCalls(Runner):
    """Signatures, MACs, public keys and key encapsulation. To verify or decapsulate, pass the result of `sign`,
    `mac` or `encapsulate`, or its bytes and `version`.
    """

    def sign(
        self,
        key: str | Key,
        message: Octets,
        *,
        version: int | None = None,
        digested: bool = False,
        context: Octets = b"",
        p1363: bool = False,
        hash_algorithm: str | None = None,
        padding: str | None = None,
        salt_length: int | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Signature:
        """Signs up to 65,536 bytes with the primary version.

        `version`: signs with this version or not at all, for messages that name their version, such as a JWT with
        its `kid`; a superseded one raises VersionConflict unless the key has `allow_older_versions`. `digested`:
        `message` is already a digest, which allows messages of any length (the hash of ECDSA and RSA, mu for
        ML-DSA). `context`: up to 255 bytes for ML-DSA and SLH-DSA. `p1363`: returns ECDSA signatures as r || s
        instead of DER.

        For RSA_2048, RSA_3072 and RSA_4096, `hash_algorithm` is "sha256" (default), "sha384" or "sha512",
        `padding` is "pss" (default) or "pkcs1v15", and `salt_length` is in bytes, by default those of the hash.
        ECDSA takes a `hash_algorithm` too. Raises KeyNotFound, AlgorithmUnsuitable, VersionDisabled, InvalidField,
        and UpgradeRequired if the node lacks these three options.
        """
        options = signing.SignatureOptions(digested, context, p1363, hash_algorithm, padding, salt_length)
        return self._run(signing.sign(self._rules, key, message, version, options, consistency, timeout))

    def verify(
        self,
        key: str | Key,
        message: Octets,
        signature: Octets | Signature,
        *,
        version: int | None = None,
        digested: bool = False,
        context: Octets = b"",
        p1363: bool = False,
        hash_algorithm: str | None = None,
        padding: str | None = None,
        salt_length: int | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Verification:
        """Verifies a signature; the result is true or false accordingly. Options as for sign.

        Raises ValueError without a version, VersionNotFound, VersionDisabled, AlgorithmUnsuitable.
        """
        options = signing.SignatureOptions(digested, context, p1363, hash_algorithm, padding, salt_length)
        return self._run(
            signing.verify(self._rules, key, message, signature, version, options, consistency, timeout)
        )

    def mac(
        self,
        key: str | Key,
        data: Octets,
        *,
        version: int | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Mac:
        """Computes a MAC of up to 65,536 bytes with the primary version. `version`: as for sign. Raises
        AlgorithmUnsuitable.
        """
        return self._run(signing.mac(self._rules, key, data, version, consistency, timeout))

    def mac_all_versions(
        self, key: str | Key, data: Octets, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> list[Mac]:
        """Computes the MACs by the primary version and all older ones, newest first, to search an index.

        The key must have `allow_older_versions`; the caller needs only `crypto.mac`. Leaves out destroyed versions
        and those below the key's minimum versions. So that no search misses rows silently, raises VersionDisabled
        or VersionCompromised if another version cannot be used, and InvalidField for more than 100 versions.
        """
        return self._run(signing.mac_all_versions(self._rules, key, data, consistency, timeout))

    def verify_mac(
        self,
        key: str | Key,
        data: Octets,
        mac: Octets | Mac,
        *,
        version: int | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Verification:
        """Verifies a MAC; the result is true or false accordingly. Raises ValueError without a version."""
        return self._run(signing.verify_mac(self._rules, key, data, mac, version, consistency, timeout))

    def get_public_key(
        self,
        key: str | Key,
        *,
        version: int | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> PublicKey:
        """Returns the public half of a version, by default the primary one, for use with other libraries."""
        return self._run(signing.get_public_key(self._rules, key, version, consistency, timeout))

    def get_jwks(
        self,
        keys: str | Key | Iterable[str | Key],
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> signing.Jwks:
        """Returns a JWK Set (RFC 7517) to publish, with the public keys of all versions that may verify.

        It includes the next version of a key that signs, once that is validated. Each JWK has the `kid` of its
        PublicKey. Needs `crypto.public_key`, and at older nodes `keys.get`. Raises KeyNotFound,
        AlgorithmUnsuitable, and ValueError for an algorithm that has no JWK.
        """
        several = [keys] if isinstance(keys, str | Key) else keys
        return self._run(signing.get_jwks(self._rules, several, consistency, timeout))

    def encapsulate(
        self, key: str | Key, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Encapsulated:
        """Returns a new shared secret and its ciphertext for the primary version. Raises AlgorithmUnsuitable."""
        return self._run(signing.encapsulate(self._rules, key, consistency, timeout))

    def decapsulate(
        self,
        key: str | Key,
        ciphertext: Octets | Encapsulated,
        *,
        version: int | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Decapsulated:
        """Returns the shared secret of a ciphertext. An altered ciphertext gives a different secret. Raises
        ValueError without a version, CiphertextMalformed for a wrong length.
        """
        return self._run(signing.decapsulate(self._rules, key, ciphertext, version, consistency, timeout))
