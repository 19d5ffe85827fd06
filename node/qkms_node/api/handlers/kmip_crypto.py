"""KMIP's forms of the cryptographic methods, which use the first version of a key directly."""

from dataclasses import dataclass

from cryptography.hazmat.primitives.hashes import Hash

from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.operations import Handlers, read
from qkms_node.keys.schemes.aes_modes import Aes, Encrypted
from qkms_node.keys.schemes.hashes import HASHES
from qkms_node.keys.schemes.rsa import Oaep
from qkms_node.keys.schemes.scheme import SignatureOptions
from qkms_node.service.crypto.direct import Choose, DirectCrypto, Target
from qkms_node.service.keys.lifecycle import Keys


@dataclass(frozen=True, repr=False)
class Message[T]:
    """The input of a cryptographic operation with the key `name`.

    Attributes:
        proof: The tag, signature or MAC to verify.
        is_key: Whether the data is a key, so that the operation wraps or unwraps it.
    """

    name: str
    choose: Choose[T]
    data: bytes
    proof: bytes = b""
    is_key: bool = False


class KmipCryptoHandlers(Handlers):
    """Encrypts, signs and computes MACs for KMIP, through `DirectCrypto`."""

    def __init__(self, keys: Keys, direct: DirectCrypto) -> None:
        self._keys = keys
        self._direct = direct

    @read("crypto.encrypt", name="CryptoService/Encrypt")
    def encrypt(self, caller: Caller, request: Message[Aes | Oaep]) -> Encrypted:
        return self._direct.encrypt(self._find(caller, request), request.data, wraps=request.is_key)

    @read("crypto.decrypt", name="CryptoService/Decrypt")
    def decrypt(self, caller: Caller, request: Message[Aes | Oaep]) -> bytes:
        return self._direct.decrypt(
            self._find(caller, request), request.data, request.proof, unwraps=request.is_key
        )

    @read("crypto.sign", name="CryptoService/Sign")
    def sign(self, caller: Caller, request: Message[SignatureOptions]) -> bytes:
        return self._direct.sign(self._find(caller, request), request.data)

    @read("crypto.verify", name="CryptoService/Verify")
    def verify(self, caller: Caller, request: Message[SignatureOptions]) -> bool:
        return self._direct.verify(self._find(caller, request), request.data, request.proof)

    @read("crypto.mac", name="CryptoService/Mac")
    def mac(self, caller: Caller, request: Message[str]) -> bytes:
        return self._direct.mac(self._find(caller, request), request.data)

    @read("crypto.verify_mac", name="CryptoService/VerifyMac")
    def verify_mac(self, caller: Caller, request: Message[str]) -> bool:
        return self._direct.verify_mac(self._find(caller, request), request.data, request.proof)

    @read(name="kmip/hash")
    def hash(self, caller: Caller, request: tuple[str, bytes]) -> bytes:
        """Takes one of HASHES and the data. Uses no key, and so needs no permission."""
        state = Hash(HASHES[request[0]])
        state.update(request[1])
        return state.finalize()

    def _find[T](self, caller: Caller, request: Message[T]) -> Target[T]:
        key_id = fields.key_name("name", request.name)
        return Target(caller.principal, key_id, self._keys.first_number(key_id), request.choose)
