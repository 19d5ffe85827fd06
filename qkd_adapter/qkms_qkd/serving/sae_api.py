"""ETSI GS QKD 014 v1.1.1 as a server: methods, parameters, messages and statuses of the standard.

The keys come from a `Supply`. Responses with 400 and 503 have message and details (503 also our stable code in
details); 401 has no body. The supply decides on vendor extensions, which readers may ignore, on mandatory
extensions, and on the number of additional slave SAEs.
"""

import base64
import uuid

import msgspec
import structlog

from qkms_qkd.etsi014.messages import (
    EXTENSION_NOT_SUPPORTED,
    Key,
    KeyContainer,
    KeyId,
    KeyIds,
    KeyRequest,
    Status,
)
from qkms_qkd.serving.messages import Api, Request, Response, Route, encode_response
from qkms_qkd.serving.parsing import MalformedBody, decode_body, read_integer, refuse_repeated_fields
from qkms_qkd.serving.supply import (
    Caller,
    DeliveredKeys,
    Demand,
    RefusedError,
    SuppliedKey,
    Supply,
    SupplyLimits,
    UnauthorizedError,
)

log = structlog.get_logger(__name__)

_OPTIONAL = "may be ignored by the standard, and has no effect"


async def _status(supply: Supply, caller: Caller, request: Request) -> Response:
    status = await supply.status(caller, request.name)
    terms = supply.terms
    return encode_response(
        Status(
            source_KME_ID=status.source_kme,
            target_KME_ID=status.target_kme,
            master_SAE_ID=caller.sae,
            slave_SAE_ID=request.name,
            key_size=terms.size_bits,
            stored_key_count=status.stored,
            max_key_count=terms.max_stored,
            max_key_per_request=min(terms.max_per_request, status.max_per_request or terms.max_per_request),
            max_key_size=terms.max_size_bits,
            min_key_size=terms.min_size_bits,
            max_SAE_ID_count=terms.additional,
            status_extension=status.extension,
        )
    )


async def _enc_keys(supply: Supply, caller: Caller, request: Request) -> Response:
    requested = _demand_from_query(request) if request.method == "GET" else _from_body(request, KeyRequest, b"{}")
    delivered = await supply.draw(caller, _demand(supply.terms, requested, request.name))
    return _container("keys.drawn", delivered, caller.sae, request.name)


def _demand(terms: SupplyLimits, requested: KeyRequest, slave: str) -> Demand:
    mandatory = tuple(parameter for part in requested.extension_mandatory or () for parameter in part.items())
    if {name for name, _ in mandatory} - terms.extensions:
        raise RefusedError(EXTENSION_NOT_SUPPORTED)
    additional = requested.additional_slave_SAE_IDs or ()
    if len(additional) > terms.additional:
        raise RefusedError(
            f"additional_slave_SAE_IDs shall name at most {terms.additional} SAEs (max_SAE_ID_count)"
        )
    sizes = {size for size in (requested.size, requested.key_size) if size is not None}
    if len(sizes) > 1:
        raise RefusedError("size and key_size shall be equal")
    size_bits = sizes.pop() if sizes else terms.size_bits
    number = 1 if requested.number is None else requested.number
    terms.check(number, size_bits)
    return Demand((slave, *additional), number, size_bits, mandatory)


async def _dec_keys(supply: Supply, caller: Caller, request: Request) -> Response:
    requested = _key_ids_from_query(request) if request.method == "GET" else _from_body(request, KeyIds)
    key_ids = [_uuid(key.key_ID) for key in requested.key_IDs]
    supply.terms.check_ids(key_ids)
    delivered = await supply.collect(caller, request.name, key_ids, requested.key_size)
    return _container("keys.collected", delivered, request.name, caller.sae)


ETSI014 = Api(
    "sae",
    (
        Route("status", ("GET",), "/api/v1/keys/{name}/status", _status),
        Route(
            "draw",
            ("GET", "POST"),
            "/api/v1/keys/{name}/enc_keys",
            _enc_keys,
            ("number", "size", "key_size"),
            KeyRequest,
            {
                "key_size": "is Juniper's name for `size`",
                "extension_mandatory": "may repeat an extension, and each value must be met",
                "extension_optional": _OPTIONAL,
            },
        ),
        Route(
            "collect",
            ("GET", "POST"),
            "/api/v1/keys/{name}/dec_keys",
            _dec_keys,
            ("key_ID", "key_size"),
            KeyIds,
            {
                "key_size": "comes from Juniper; keys of another size are not collected",
                "key_IDs_extension": _OPTIONAL,
            },
        ),
    ),
    not_named=Response(401, code=UnauthorizedError.code),
    unavailable=503,
)
"""The three methods of clause 5."""


def _container(event: str, delivered: DeliveredKeys, master: str, slave: str) -> Response:
    log.info(event, master=master, slave=slave, key_ids=[supplied.key.key_id for supplied in delivered.keys])
    return encode_response(KeyContainer([_key(supplied) for supplied in delivered.keys], delivered.extension))


def _key(supplied: SuppliedKey) -> Key:
    return Key(supplied.key.key_id, base64.b64encode(supplied.key.key).decode(), key_extension=supplied.extension)


def _demand_from_query(request: Request) -> KeyRequest:
    query = dict(request.query)
    return KeyRequest(
        read_integer(query, "number"), read_integer(query, "size"), key_size=read_integer(query, "key_size")
    )


def _key_ids_from_query(request: Request) -> KeyIds:
    query = dict(request.query)
    if "key_ID" not in query:
        raise RefusedError("key_ID is required; use POST for several keys")
    return KeyIds([KeyId(query["key_ID"])], key_size=read_integer(query, "key_size"))


def _from_body[Struct: msgspec.Struct](request: Request, struct: type[Struct], if_empty: bytes = b"") -> Struct:
    try:
        refuse_repeated_fields(request.body or if_empty)
        return decode_body(request.body or if_empty, struct)
    except MalformedBody as error:
        raise RefusedError(f"the request {error}") from None


def _uuid(text: str) -> str:
    try:
        return str(uuid.UUID(text))
    except ValueError:
        raise RefusedError("each key_ID shall be a UUID") from None
