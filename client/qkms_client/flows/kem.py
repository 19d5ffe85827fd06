"""Key encapsulation with keys."""

from qkms.v1 import crypto_pb2 as pb
from qkms_client.codec import decode
from qkms_client.codec.arguments import Octets
from qkms_client.codec.names import key_name, needed_version
from qkms_client.consistency import Consistency
from qkms_client.transport.call import Rules, call
from qkms_client.transport.flow import Flow
from qkms_client.types import Key
from qkms_client.types.secret import Decapsulated, Encapsulated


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
