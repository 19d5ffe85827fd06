"""Serves the methods of CryptoService that take items: one in a single call, or many in a ListedCall.

Each method is named after its field in CryptoCall. It reads what the items share from `request`, and the rest from
`items` (`api.convert.item_lists`). It returns the response without the fields that differ, and an iterator that
computes those for one item after another. All methods are synchronous, and wait through `service.work.waiting`.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from qkms.v1 import common_pb2
from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers
from qkms_node.api.convert.messages import show_grade
from qkms_node.errors import InvalidField
from qkms_node.keys.schemes.scheme import PKCS1V15, PSS, SignatureOptions
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.service.crypto.admission import peek
from qkms_node.service.crypto.encryption import Encryption, Message
from qkms_node.service.crypto.kem import Encapsulation
from qkms_node.service.crypto.macs import Macs
from qkms_node.service.crypto.signing import Signing
from qkms_node.service.ledger.freshness import Consistency

_HASHES = {
    pb.SIGNATURE_HASH_UNSPECIFIED: "",
    pb.SIGNATURE_HASH_SHA256: "sha2-256",
    pb.SIGNATURE_HASH_SHA384: "sha2-384",
    pb.SIGNATURE_HASH_SHA512: "sha2-512",
}
_PADDINGS = {
    pb.SIGNATURE_PADDING_UNSPECIFIED: "",
    pb.SIGNATURE_PADDING_PSS: PSS,
    pb.SIGNATURE_PADDING_PKCS1V15: PKCS1V15,
}

type Items = Iterable[Any]
type Served[Response] = tuple[Response, Iterator[Any]]


class CryptoItems:
    """The methods raise QkmsError, and so do the iterators that they return."""

    def __init__(
        self, encryption: Encryption, macs: Macs, signing: Signing, encapsulation: Encapsulation, headers: Headers
    ) -> None:
        self._encryption = encryption
        self._macs = macs
        self._signing = signing
        self._encapsulation = encapsulation
        self._headers = headers

    def encrypt(self, principal: str, request: pb.EncryptRequest, items: Items) -> Served[pb.EncryptResponse]:
        """Yields ciphertexts."""
        ciphertexts, key, version, effective = self._encryption.encrypt(
            principal, _read_id(request), map(_read_plaintext, items), read_consistency(request)
        )
        response = pb.EncryptResponse(
            header=self._headers.make(effective),
            version=version.version,
            grade=show_grade(key.algorithm, version),
            key_create_ms=key.create_ms,
        )
        return response, ciphertexts

    def decrypt(self, principal: str, request: pb.DecryptRequest, items: Items) -> Served[pb.DecryptResponse]:
        """Yields plaintexts. The ciphertexts must name one version."""
        plaintexts, version, effective = self._encryption.decrypt(
            principal, _read_id(request), request.version, map(_read_ciphertext, items), read_consistency(request)
        )
        return pb.DecryptResponse(header=self._headers.make(effective), version=version.version), plaintexts

    def rewrap(self, principal: str, request: pb.RewrapRequest, items: Items) -> Served[pb.RewrapResponse]:
        """Yields ciphertexts. The given ones must name one version."""
        ciphertexts, source, version, effective = self._encryption.rewrap(
            principal, _read_id(request), map(_read_ciphertext, items), read_consistency(request)
        )
        return pb.RewrapResponse(source_version=source, **self._describe(version, effective)), ciphertexts

    def generate_data_key(
        self, principal: str, request: pb.GenerateDataKeyRequest, items: Items
    ) -> Served[pb.GenerateDataKeyResponse]:
        """Yields pairs of a plaintext and a ciphertext."""
        data_keys, version, effective = self._encryption.data_key(
            principal, _read_id(request), map(_read_context, items), read_consistency(request)
        )
        if request.without_plaintext:
            data_keys = ((b"", ciphertext) for _, ciphertext in data_keys)
        return pb.GenerateDataKeyResponse(**self._describe(version, effective)), data_keys

    def derive_key(
        self, principal: str, request: pb.DeriveKeyRequest, items: Items
    ) -> Served[pb.DeriveKeyResponse]:
        """Yields keys."""
        contexts = map(_read_context, items)
        keys, version, effective = self._encryption.derive(
            principal, _read_id(request), request.version, contexts, request.length, read_consistency(request)
        )
        return pb.DeriveKeyResponse(**self._describe(version, effective)), keys

    def mac(self, principal: str, request: pb.MacRequest, items: Items) -> Served[pb.MacResponse]:
        """Yields MACs. With `all_versions`, it yields tuples of the MACs of those versions."""
        messages = (fields.message("data", each.data) for each in items)
        if not request.all_versions:
            macs, version, effective = self._macs.mac(
                principal, _read_id(request), request.version, messages, read_consistency(request)
            )
            return pb.MacResponse(**self._describe(version, effective)), macs
        if request.version:
            raise InvalidField("version", "cannot be combined with all_versions; leave one out")
        found, versions, effective = self._macs.mac_all(
            principal, _read_id(request), messages, read_consistency(request)
        )
        searched = [pb.VersionMac(version=each.version, grade=convert_grade(each)) for each in versions]
        return pb.MacResponse(macs=searched, **self._describe(versions[0], effective)), found

    def verify_mac(
        self, principal: str, request: pb.VerifyMacRequest, items: Items
    ) -> Served[pb.VerifyMacResponse]:
        """Yields whether each MAC is valid."""
        pairs = ((fields.message("data", each.data), fields.ciphertext("mac", each.mac)) for each in items)
        verdicts, version, effective = self._macs.verify(
            principal, _read_id(request), request.version, pairs, read_consistency(request)
        )
        return pb.VerifyMacResponse(header=self._headers.make(effective), version=version.version), verdicts

    def sign(self, principal: str, request: pb.SignRequest, items: Items) -> Served[pb.SignResponse]:
        """Yields signatures."""
        options = _read_options(request)
        _, messages = peek((_read_message(each, options), options) for each in items)
        signatures, algorithm, version, effective = self._signing.sign(
            principal, _read_id(request), request.version, messages, read_consistency(request)
        )
        response = pb.SignResponse(
            header=self._headers.make(effective),
            version=version.version,
            grade=show_grade(algorithm, version),
            parameters=_echo(request),
        )
        return response, signatures

    def verify(self, principal: str, request: pb.VerifyRequest, items: Items) -> Served[pb.VerifyResponse]:
        """Yields whether each signature is valid."""
        options = _read_options(request)
        _, signed = peek(
            (_read_message(each, options), options, fields.ciphertext("signature", each.signature))
            for each in items
        )
        verdicts, version, effective = self._signing.verify(
            principal, _read_id(request), request.version, signed, read_consistency(request)
        )
        header = self._headers.make(effective)
        return pb.VerifyResponse(header=header, version=version.version, parameters=_echo(request)), verdicts

    def encapsulate(
        self, principal: str, request: pb.EncapsulateRequest, items: Items
    ) -> Served[pb.EncapsulateResponse]:
        """Yields pairs of a shared secret and a ciphertext."""
        encapsulate, version, effective = self._encapsulation.encapsulate(
            principal, _read_id(request), read_consistency(request)
        )
        return pb.EncapsulateResponse(**self._describe(version, effective)), (encapsulate() for _ in items)

    def decapsulate(
        self, principal: str, request: pb.DecapsulateRequest, items: Items
    ) -> Served[pb.DecapsulateResponse]:
        """Yields shared secrets."""
        key_id = _read_id(request)
        _, ciphertexts = peek(fields.ciphertext("ciphertext", each.ciphertext) for each in items)
        secrets, version, effective = self._encapsulation.decapsulate(
            principal, key_id, request.version, ciphertexts, read_consistency(request)
        )
        return pb.DecapsulateResponse(header=self._headers.make(effective), version=version.version), secrets

    def _describe(self, version: VersionRecord, effective: Consistency) -> dict[str, Any]:
        return {
            "header": self._headers.make(effective),
            "version": version.version,
            "grade": convert_grade(version),
        }


def read_consistency(request: Any) -> Consistency | None:
    """Returns the consistency that a request of CryptoService asks for, if any."""
    return fields.parse_consistency(request.consistency, True) if request.HasField("consistency") else None


def convert_grade(version: VersionRecord) -> common_pb2.Grade.ValueType:
    """Returns the grade of a version whose algorithm is not classical."""
    return int(version.grade)  # type: ignore[return-value]


def _read_id(request: Any) -> str:
    return fields.key_name("name", request.name)


def _read_context(item: Any) -> dict[str, str]:
    return fields.context(item.context)


def _read_plaintext(item: Any) -> Message:
    return item.plaintext, fields.context(item.context), fields.aad(item.additional_authenticated_data)


def _read_ciphertext(item: Any) -> Message:
    aad = item.additional_authenticated_data  # of any size: see `qkms.crypto.limits`
    return fields.ciphertext("ciphertext", item.ciphertext), fields.context(item.context), aad


def _read_message(item: Any, options: SignatureOptions) -> bytes:
    return fields.message("digest", item.digest) if options.digested else fields.message("message", item.message)


def _read_options(request: pb.SignRequest | pb.VerifyRequest) -> SignatureOptions:
    given = request.WhichOneof("input")
    if given is None:
        raise InvalidField("message", "is missing; set a message, which may be empty, or a digest")
    if request.encoding not in pb.SignatureEncoding.values():
        raise InvalidField("encoding", f"is {request.encoding}, which is not a known encoding")
    chosen = request.parameters
    if chosen.hash_algorithm not in _HASHES:
        raise InvalidField("hash_algorithm", f"is {chosen.hash_algorithm}, which is not a known hash")
    if chosen.padding not in _PADDINGS:
        raise InvalidField("padding", f"is {chosen.padding}, which is not a known padding")
    return SignatureOptions(
        given == "digest",
        request.context,
        raw=request.encoding == pb.P1363,
        hash_name=_HASHES[chosen.hash_algorithm],
        padding=_PADDINGS[chosen.padding],
        salt=chosen.salt_length if chosen.HasField("salt_length") else None,
    )


def _echo(request: pb.SignRequest | pb.VerifyRequest) -> pb.SignatureParameters | None:
    """Returns the signature parameters that were applied, which excludes unknown fields of newer releases."""
    if not request.HasField("parameters"):
        return None
    request.parameters.DiscardUnknownFields()
    return request.parameters
