"""Signatures, MACs, public keys, JWK Sets and key encapsulation."""

from collections.abc import Iterable

from qkms.v1 import crypto_pb2 as pb
from qkms_client import errors as e
from qkms_client.codec import decode
from qkms_client.consistency import Consistency
from qkms_client.flows.crypto import batch
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types import Grade, Key, Mac, PublicKey, Signature, Verification
from qkms_client.types.arguments import Octets
from qkms_client.types.frozen import frozen
from qkms_client.types.names import key_name, needed_version
from qkms_client.types.secret import Decapsulated, Encapsulated

HASHES = {
    "sha256": pb.SIGNATURE_HASH_SHA256,
    "sha384": pb.SIGNATURE_HASH_SHA384,
    "sha512": pb.SIGNATURE_HASH_SHA512,
}
PADDINGS = {"pss": pb.SIGNATURE_PADDING_PSS, "pkcs1v15": pb.SIGNATURE_PADDING_PKCS1V15}
MAX_SALT_BYTES = 512


@frozen
class SignatureOptions:
    """The options of `Client.sign`. Raises ValueError for a hash, padding or salt length that no key has."""

    digested: bool
    context: Octets
    p1363: bool
    hash_algorithm: str | None = None
    padding: str | None = None
    salt_length: int | None = None

    def __post_init__(self) -> None:
        for name, known in (("hash_algorithm", HASHES), ("padding", PADDINGS)):
            if (given := getattr(self, name)) is not None and given not in known:
                raise ValueError(f"{name} must be one of {', '.join(known)}, not {given[:32]!r}")
        if not 0 <= (self.salt_length or 0) <= MAX_SALT_BYTES:
            raise ValueError(f"salt_length must be 0 to {MAX_SALT_BYTES} bytes, not {self.salt_length}")

    @property
    def parameters(self) -> pb.SignatureParameters | None:
        """None if the algorithm's own choices apply."""
        if self.hash_algorithm is None and self.padding is None and self.salt_length is None:
            return None
        return pb.SignatureParameters(
            hash_algorithm=HASHES.get(self.hash_algorithm or "", pb.SIGNATURE_HASH_UNSPECIFIED),
            padding=PADDINGS.get(self.padding or "", pb.SIGNATURE_PADDING_UNSPECIFIED),
            salt_length=self.salt_length,
        )

    @property
    def encoding(self) -> pb.SignatureEncoding.ValueType:
        """Converts the options to the protocol's message."""
        return pb.P1363 if self.p1363 else pb.SIGNATURE_ENCODING_UNSPECIFIED

    @property
    def input(self) -> str:
        """The field of a request that has what is signed."""
        return "digest" if self.digested else "message"

    def list_fields(self, version: int) -> tuple[tuple[str, object], ...]:
        """Returns the fields that like items of a batch share, as `item_lists.Kind.options`."""
        fields = ("version", version), ("context", bytes(self.context)), ("encoding", self.encoding)
        parameters = self.parameters
        return fields if parameters is None else (*fields, ("parameters", parameters.SerializeToString()))


def sign(
    shared: SharedState,
    key: str | Key,
    message: Octets,
    version: int | None,
    options: SignatureOptions,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Signature]:
    """Sign. Raises VersionConflict if another version than the given one signed."""
    request = pb.SignRequest(
        name=key_name(key),
        version=version or 0,
        context=bytes(options.context),
        encoding=options.encoding,
        parameters=options.parameters,
    )
    setattr(request, options.input, bytes(message))
    response = yield from call(shared, request, pb.SignResponse, consistency=consistency, timeout=timeout)
    return decode.signature(response)


def verify(
    shared: SharedState,
    key: str | Key,
    message: Octets,
    signature: Octets | Signature,
    version: int | None,
    options: SignatureOptions,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Verification]:
    """Verify."""
    known = signature.version if isinstance(signature, Signature) else None
    request = pb.VerifyRequest(
        name=key_name(key),
        version=needed_version(version, known, "signature"),
        context=bytes(options.context),
        encoding=options.encoding,
        parameters=options.parameters,
        signature=signature.signature if isinstance(signature, Signature) else bytes(signature),
    )
    setattr(request, options.input, bytes(message))
    response = yield from call(shared, request, pb.VerifyResponse, consistency=consistency, timeout=timeout)
    return decode.verification(response)


def mac(
    shared: SharedState,
    key: str | Key,
    data: Octets,
    version: int | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Mac]:
    """Mac."""
    request = pb.MacRequest(name=key_name(key), version=version or 0, data=bytes(data))
    response = yield from call(shared, request, pb.MacResponse, consistency=consistency, timeout=timeout)
    return decode.mac(response)


def mac_all_versions(
    shared: SharedState, key: str | Key, data: Octets, consistency: Consistency | None, timeout: float | None
) -> Flow[list[Mac]]:
    """Mac with `all_versions`."""
    request = pb.MacRequest(name=key_name(key), data=bytes(data), all_versions=True)
    response = yield from call(shared, request, pb.MacResponse, consistency=consistency, timeout=timeout)
    head = decode.header(response.header)
    return [Mac(one.mac, one.version, Grade(one.grade), head) for one in response.macs]


def verify_mac(
    shared: SharedState,
    key: str | Key,
    data: Octets,
    mac: Octets | Mac,
    version: int | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Verification]:
    """VerifyMac."""
    known = mac.version if isinstance(mac, Mac) else None
    request = pb.VerifyMacRequest(
        name=key_name(key),
        version=needed_version(version, known, "MAC"),
        data=bytes(data),
        mac=mac.mac if isinstance(mac, Mac) else bytes(mac),
    )
    return decode.verification(
        (yield from call(shared, request, pb.VerifyMacResponse, consistency=consistency, timeout=timeout))
    )


def get_public_key(
    shared: SharedState,
    key: str | Key,
    version: int | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[PublicKey]:
    """GetPublicKey."""
    request = pb.GetPublicKeyRequest(name=key_name(key), version=version or 0)
    response = yield from call(shared, request, pb.GetPublicKeyResponse, consistency=consistency, timeout=timeout)
    return decode.public_key(response, request.name)


def encapsulate(
    shared: SharedState, key: str | Key, consistency: Consistency | None, timeout: float | None
) -> Flow[Encapsulated]:
    """Encapsulate."""
    request = pb.EncapsulateRequest(name=key_name(key))
    return decode.encapsulated(
        (yield from call(shared, request, pb.EncapsulateResponse, consistency=consistency, timeout=timeout))
    )


def decapsulate(
    shared: SharedState,
    key: str | Key,
    ciphertext: Octets | Encapsulated,
    version: int | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Decapsulated]:
    """Decapsulate."""
    known = ciphertext.version if isinstance(ciphertext, Encapsulated) else None
    request = pb.DecapsulateRequest(
        name=key_name(key),
        version=needed_version(version, known, "ciphertext"),
        ciphertext=ciphertext.ciphertext if isinstance(ciphertext, Encapsulated) else bytes(ciphertext),
    )
    return decode.decapsulated(
        (yield from call(shared, request, pb.DecapsulateResponse, consistency=consistency, timeout=timeout))
    )


_NOT_USED = (
    *(e.KeyDisabled, e.NoPrimaryVersion, e.VersionStaged, e.VersionDisabled),
    *(e.VersionCompromised, e.VersionDestroyed, e.VersionTooOld),
)

Jwks = dict[str, list[dict[str, str]]]


def get_jwks(
    shared: SharedState,
    keys: Iterable[str | Key],
    alg: str | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Jwks]:
    """GetPublicKey for each published version, within one deadline. Omits versions that cannot be used."""
    from qkms_client.types.jwk import fits  # loads the library's key types

    start = now = (yield Pause(0)).time
    budget = shared.timeout if timeout is None else timeout
    found = []
    for key in keys:
        published = yield from _list_published(shared, key, consistency, budget - (now - start))
        now = (yield Pause(0)).time
        numbers = filter(None, (*published.versions, published.next_version))
        asked = [get_public_key(shared, key, number, consistency, budget - (now - start)) for number in numbers]
        for public in (yield from batch.run(asked)):
            if isinstance(public, _NOT_USED):
                continue
            if isinstance(public, e.QkmsError):
                raise public
            found.append((public, public.version == published.next_version))
        now = (yield Pause(0)).time
    is_known = any(fits(public.algorithm, alg) for public, _ in found)
    jwks = [
        (public.jwk(None if is_known and not fits(public.algorithm, alg) else alg), is_next)
        for public, is_next in found
    ]
    # RSA_2048 and its kind also encrypt, but their next version could not decrypt yet.
    return {"keys": [jwk for jwk, is_next in jwks if jwk["use"] == "sig" or not is_next]}


def _list_published(
    shared: SharedState, key: str | Key, consistency: Consistency | None, timeout: float
) -> Flow[pb.PublishedVersions]:
    """Returns the published versions of a key."""
    request = pb.GetPublicKeyRequest(name=key_name(key), list_published=True)
    response = yield from call(shared, request, pb.GetPublicKeyResponse, consistency=consistency, timeout=timeout)
    return response.published
