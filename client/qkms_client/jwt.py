"""Issues JSON Web Tokens with PyJWT, across rotations of the key. Needs the extra `qkms[jwt]`."""

import json
import time
from collections.abc import Mapping
from typing import Any

from qkms.fs.installation import advise_extra
from qkms_client.errors import AlgorithmUnsuitable, InvalidField, VersionConflict
from qkms_client.key_objects import PrivateKey, load_private_key
from qkms_client.sync.client import Client
from qkms_client.types import Key
from qkms_client.types.arguments import checked_calls
from qkms_client.types.jwk import TOKEN_ALGORITHMS
from qkms_client.types.names import key_name

try:
    import jwt
except ModuleNotFoundError as error:
    raise ImportError(f"qkms_client.jwt needs PyJWT; {advise_extra('jwt')}") from error

__all__ = ["JwtSigner"]

_ALGORITHMS = {
    name: [alg for alg in algs if alg != "Ed25519"]
    for name, algs in TOKEN_ALGORITHMS.items()
    if "ML_DSA" not in name
}
"""The values of `alg` that PyJWT knows, for each algorithm of a key; the first is the default."""


@checked_calls
class JwtSigner:
    """Signs tokens with the primary version of a key, and names it in their `kid`. Safe for several threads.

    A token takes one call. Only the first one after a rotation is signed twice, because its `kid` turns out to be
    outdated. Needs `crypto.sign` and `crypto.public_key`.
    """

    def __init__(self, kms: Client, key: str | Key, *, algorithm: str | None = None) -> None:
        """`algorithm`: the `alg` of the tokens; by default that of the key, and RS256 for `RSA_2048` and the like.
        If you choose another, give it to `get_jwks` too. Calls nothing yet.
        """
        self._kms = kms
        self._name = key_name(key)
        self._algorithm = algorithm
        self._key: PrivateKey | None = None

    def encode(
        self,
        claims: Mapping[str, Any],
        *,
        headers: Mapping[str, Any] | None = None,
        json_encoder: type[json.JSONEncoder] | None = None,
    ) -> str:
        """Returns a token, like `jwt.encode`.

        Raises ValueError if `headers` has `kid` or `alg`, AlgorithmUnsuitable, and the errors of `Client.sign`.
        """
        if headers and headers.keys() & {"kid", "alg"}:
            raise ValueError("headers must not have kid or alg: the signer sets them")
        deadline = time.monotonic() + self._kms.profile.timeout_s
        while True:
            key: Any = self._key or self._load()
            header = {**(headers or {}), "kid": key.kid}
            try:
                bound = jwt.Key.load(key, self._choose_algorithm(key))
                return jwt.encode(dict(claims), bound, headers=header, json_encoder=json_encoder)
            except VersionConflict:
                self._key = None
                if time.monotonic() > deadline:
                    raise
            except InvalidField, AlgorithmUnsuitable:  # The name may now belong to a key of another algorithm.
                self._key = None
                raise

    def _load(self) -> PrivateKey:
        key: PrivateKey = load_private_key(self._kms, self._name)
        # With allow_older_versions, a named version would go on signing after a rotation.
        key._only_while_primary = True
        self._choose_algorithm(key)
        self._key = key
        return key

    def _choose_algorithm(self, key: PrivateKey) -> str:
        possible = _ALGORITHMS.get(key.algorithm, [])
        if possible and self._algorithm in (None, *possible):
            return self._algorithm or possible[0]
        wanted = self._algorithm or "tokens"
        advice = f"it signs {', '.join(possible)}" if possible else "use an ECDSA, RSA or ED25519 key"
        raise AlgorithmUnsuitable(
            f"{self._name} has algorithm {key.algorithm}, which cannot sign {wanted}; {advice}"
        )
