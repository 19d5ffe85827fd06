"""SKIP (draft-cisco-skip-02) as a server, strictly: GET only, paths at the root, the draft's statuses.

    GET /capabilities                      {entropy, key, algorithm, localSystemID, remoteSystemID}
    GET /key?remoteSystemID=&size=         {keyId, key}: a fresh key, held at the peer's KME for that system
    GET /key/{keyId}?remoteSystemID=       {keyId, key}: the key that system drew for the caller
    GET /entropy?minentropy=               {randomStr, minentropy}

A system id is an SAE id: the caller's certificate names the local system, as in ETSI GS QKD 014. The keys come
from the same `Supply`, so each party gets a key only once, by either protocol. A keyId is the key's UUID as 32
hexadecimal digits.

A key for somebody else gets the same response as a key that does not exist: the draft has 400 for both. The status
is 500 when no key is available, 503 for too much entropy, and 401 without a body for callers that are no SAE of
the supply (the draft leaves that to TLS). Errors have the body of ETSI GS QKD 014, because the draft defines none.
"""

import re
import uuid
from collections.abc import Mapping

import structlog

from qkms_qkd.etsi014.messages import KEYS_NOT_FOUND
from qkms_qkd.link import QkdKey
from qkms_qkd.serving.messages import Api, Request, Response, Route, encode_response, refusal
from qkms_qkd.serving.parsing import read_integer
from qkms_qkd.serving.supply import Caller, Demand, RefusedError, Supply, UnauthorizedError
from qkms_qkd.skip.messages import DEFAULT_BITS, Capabilities, Entropy, Key

log = structlog.get_logger(__name__)

MAX_ENTROPY_BITS = 65_536
_KEY_ID = re.compile(r"[0-9a-fA-F]{32}\Z")


async def _capabilities(supply: Supply, caller: Caller, _: Request) -> Response:
    # The draft allows no empty list. The caller's own id reveals nothing, and matches no peer.
    remotes = await supply.remotes(caller) or [caller.sae]
    return encode_response(Capabilities(True, True, supply.terms.algorithm, caller.sae, remotes))


async def _new_key(supply: Supply, caller: Caller, request: Request) -> Response:
    query = dict(request.query)
    remote = _remote(query)
    requested = read_integer(query, "size")
    size_bits = DEFAULT_BITS if requested is None else requested
    supply.terms.check(1, size_bits)
    [supplied] = (await supply.draw(caller, Demand((remote,), 1, size_bits, names_relays=False))).keys
    return _delivered("keys.drawn", supplied.key, caller.sae, remote)


async def _key(supply: Supply, caller: Caller, request: Request) -> Response:
    remote = _remote(dict(request.query))
    if not _KEY_ID.match(request.name):
        raise RefusedError("keyId shall be 32 hexadecimal digits")
    [supplied] = (await supply.collect(caller, remote, [str(uuid.UUID(request.name))])).keys
    return _delivered("keys.collected", supplied.key, remote, caller.sae)


async def _entropy(supply: Supply, caller: Caller, request: Request) -> Response:
    requested = read_integer(dict(request.query), "minentropy")
    bits = DEFAULT_BITS if requested is None else requested
    if bits < 1:
        raise RefusedError("minentropy shall be a positive number of bits")
    if bits > MAX_ENTROPY_BITS:
        return refusal(503, f"at most {MAX_ENTROPY_BITS} bits of entropy per request", "ENTROPY_TOO_LARGE")
    return encode_response(Entropy((await supply.entropy(caller, -(-bits // 8))).hex(), bits))


SKIP = Api(
    "skip",
    (
        Route("capabilities", ("GET",), "/capabilities", _capabilities, None),
        Route("draw", ("GET",), "/key", _new_key, ("remoteSystemID", "size")),
        Route("collect", ("GET",), "/key/{name}", _key, ("remoteSystemID",)),
        Route("entropy", ("GET",), "/entropy", _entropy, ("minentropy",)),
    ),
    not_named=refusal(400, KEYS_NOT_FOUND, UnauthorizedError.code),
    unavailable=500,
)
"""The four paths of the draft."""


def _remote(query: Mapping[str, str]) -> str:
    remote = query.get("remoteSystemID")
    if not remote:
        raise RefusedError("remoteSystemID is required")
    return remote


def _delivered(event: str, key: QkdKey, master: str, slave: str) -> Response:
    log.info(event, protocol="skip", master=master, slave=slave, key_ids=[key.key_id])
    return encode_response(Key(uuid.UUID(key.key_id).hex, key.key.hex()))
