"""Signatures, MACs, public keys, JWK Sets and key encapsulation."""

from collections.abc import Iterable
from dataclasses import dataclass

from qkms.v1 import crypto_pb2 as pb
from qkms_client import errors as e
from qkms_client.codec import decode
from qkms_client.consistency import Consistency
from qkms_client.errors import VersionConflict
from qkms_client.flows import batch
from qkms_client.flows.keys import list_versions
from qkms_client.transport.call import Rules, call
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types import Key, Mac, PublicKey, Signature, Verification, VersionState
from qkms_client.types.arguments import Octets
from qkms_client.types.names import key_name, needed_version
from qkms_client.types.secret import Decapsulated, Encapsulated


@dataclass(frozen=True)
class SignatureOptions:
    """Options of a signature. `digested`: the message is already a digest; `p1363`: ECDSA as r || s."""

    digested: bool
    context: Octets
    p1363: bool

    @property
    def encoding(self) -> "pb.SignatureEncoding.ValueType":
        """Converts the options to the protocol's message."""
        return pb.P1363 if self.p1363 else pb.SIGNATURE_ENCODING_UNSPECIFIED


def sign(
    rules: Rules,
    key: str | Key,
    message: Octets,
    version: int | None,
    options: SignatureOptions,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Signature]:
    """Sign. Raises VersionConflict if another version than the given one signed."""
    request = pb.SignRequest(
        name=key_name(key), version=version or 0, context=bytes(options.context), encoding=options.encoding
    )
    _set_input(request, message, options)
    response = yield from call(rules, request, pb.SignResponse, consistency=consistency, timeout=timeout)
    _require_version(request, response)
    return decode.signature(response)


def verify(
    rules: Rules,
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
        signature=signature.signature if isinstance(signature, Signature) else bytes(signature),
    )
    _set_input(request, message, options)
    return decode.verification(
        (yield from call(rules, request, pb.VerifyResponse, consistency=consistency, timeout=timeout))
    )


def mac(
    rules: Rules,
    key: str | Key,
    data: Octets,
    version: int | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[Mac]:
    """Mac. Raises VersionConflict as `sign` does."""
    request = pb.MacRequest(name=key_name(key), version=version or 0, data=bytes(data))
    response = yield from call(rules, request, pb.MacResponse, consistency=consistency, timeout=timeout)
    _require_version(request, response)
    return decode.mac(response)


def verify_mac(
    rules: Rules,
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
        (yield from call(rules, request, pb.VerifyMacResponse, consistency=consistency, timeout=timeout))
    )


def get_public_key(
    rules: Rules, key: str | Key, version: int | None, consistency: Consistency | None, timeout: float | None
) -> Flow[PublicKey]:
    """GetPublicKey."""
    request = pb.GetPublicKeyRequest(name=key_name(key), version=version or 0)
    response = yield from call(rules, request, pb.GetPublicKeyResponse, consistency=consistency, timeout=timeout)
    return decode.public_key(response, request.name)


def _require_version(request: pb.SignRequest | pb.MacRequest, response: pb.SignResponse | pb.MacResponse) -> None:
    """Raises VersionConflict if another version was used: nodes of 0.1.0-preview always use the primary one."""
    if request.version and response.version != request.version:
        raise VersionConflict(
            f"{response.header.node_id or 'the node'} used version {response.version} of {request.name}, "
            f"the primary one, instead of {request.version}; the result was discarded",
            metadata={"expected": str(request.version), "actual": str(response.version)},
        )


def _set_input(request: pb.SignRequest | pb.VerifyRequest, message: Octets, options: SignatureOptions) -> None:
    if options.digested:
        request.digest = bytes(message)
    else:
        request.message = bytes(message)


def encapsulate(
    rules: Rules, key: str | Key, consistency: Consistency | None, timeout: float | None
) -> Flow[Encapsulated]:
    """Encapsulate."""
    request = pb.EncapsulateRequest(name=key_name(key))
    return decode.encapsulated(
        (yield from call(rules, request, pb.EncapsulateResponse, consistency=consistency, timeout=timeout))
    )


def decapsulate(
    rules: Rules,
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
        (yield from call(rules, request, pb.DecapsulateResponse, consistency=consistency, timeout=timeout))
    )


VERIFYING = (VersionState.ACTIVE, VersionState.DEACTIVATED)
_NOT_USED = (e.KeyDisabled, e.VersionDisabled, e.VersionCompromised, e.VersionDestroyed, e.VersionTooOld)

Jwks = dict[str, list[dict[str, str]]]


def get_jwks(
    rules: Rules, keys: Iterable[str | Key], consistency: Consistency | None, timeout: float | None
) -> Flow[Jwks]:
    """ListVersions and GetPublicKey, within one deadline. Omits versions that cannot be used."""
    start = now = (yield Pause(0)).time
    budget = rules.timeout if timeout is None else timeout
    found = []
    for key in keys:
        versions = yield from list_versions(rules, key, consistency, budget - (now - start), VERIFYING)
        now = (yield Pause(0)).time
        asked = [get_public_key(rules, key, one.version, consistency, budget - (now - start)) for one in versions]
        for public in (yield from batch.run(asked)):
            if isinstance(public, _NOT_USED):
                continue
            if isinstance(public, e.QkmsError):
                raise public
            found.append(public.jwk())
        now = (yield Pause(0)).time
    return {"keys": found}
