"""Implements SessionService: translates between protocol messages and the session use cases."""

from qkms.crypto.kem import MLKEM_CIPHERTEXT_BYTES, MLKEM_PUBLIC_BYTES, X25519_BYTES
from qkms.crypto.session import MAX_TAG_BYTES, NONCE_BYTES, SUITE, TAG_BYTES
from qkms.session_ids import may_open
from qkms.v1 import session_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, messages
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.ledger.sessions.records import AnswerRecord, OfferRecord
from qkms_node.service.ledger.freshness import LINEARIZABLE
from qkms_node.service.sessions import Sessions

DEFAULT_TTL_MS = 3600 * 1000
MAX_TTL_MS = 24 * 3600 * 1000
MAX_PRINCIPAL = 256


class SessionHandlers(Handlers):
    """The operations of qkms.v1.SessionService."""

    SERVICE = "SessionService"

    def __init__(self, sessions: Sessions, headers: Headers) -> None:
        self._sessions = sessions
        self._headers = headers

    @write("sessions.open")
    async def OpenSession(self, caller: Caller, request: pb.OpenSessionRequest) -> pb.OpenSessionResponse:
        if request.suite != SUITE:
            raise InvalidField("suite", "is missing or unknown; use MLKEM768_X25519_SHA256")
        if not 1 <= len(request.responder) <= MAX_PRINCIPAL or request.responder == caller.principal:
            raise InvalidField("responder", "must be another principal, with 1 to 256 characters")
        ttl_ms = DEFAULT_TTL_MS
        if request.HasField("ttl"):
            ttl_ms = fields.milliseconds("ttl", request.ttl, 1_000, MAX_TTL_MS)
        session_id = fields.session_id(request.session_id)
        if not may_open(session_id, caller.principal):
            raise InvalidField("session_id", "is reserved for another initiator; use a random UUID")
        outcome = await self._sessions.open(
            mutation_request(caller.principal, request),
            session_id,
            request.responder,
            request.suite,
            _offer(request.offer),
            fields.grade("required_grade", request.required_grade),
            ttl_ms,
        )
        assert outcome.session is not None
        return pb.OpenSessionResponse(
            header=self._headers.make(),
            session=messages.session(outcome.session),
            replayed=outcome.replayed,
        )

    @write("sessions.join")
    async def JoinSession(self, caller: Caller, request: pb.JoinSessionRequest) -> pb.JoinSessionResponse:
        session_id = fields.session_name("name", request.name)
        if not request.HasField("answer"):
            wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
            session, psk = await self._sessions.read(caller.principal, session_id, wanted)
            return pb.JoinSessionResponse(
                header=self._headers.make(wanted), session=messages.session(session), psk=psk
            )
        identity = mutation_request(caller.principal, request)
        outcome, session, psk = await self._sessions.answer(identity, session_id, _answer(request.answer))
        return pb.JoinSessionResponse(
            header=self._headers.make(),
            session=messages.session(session),
            psk=psk,
            replayed=outcome.replayed,
        )

    @write("sessions.join")
    async def ConfirmSession(self, caller: Caller, request: pb.ConfirmSessionRequest) -> pb.ConfirmSessionResponse:
        if not TAG_BYTES <= len(request.tag) <= MAX_TAG_BYTES:
            raise InvalidField("tag", f"has {len(request.tag)} bytes; it must have {TAG_BYTES} to {MAX_TAG_BYTES}")
        identity = mutation_request(caller.principal, request)
        outcome = await self._sessions.confirm(identity, fields.session_name("name", request.name), request.tag)
        assert outcome.session is not None
        return pb.ConfirmSessionResponse(
            header=self._headers.make(),
            session=messages.session(outcome.session),
            replayed=outcome.replayed,
        )

    @write("sessions.join")
    async def CloseSession(self, caller: Caller, request: pb.CloseSessionRequest) -> pb.CloseSessionResponse:
        identity = mutation_request(caller.principal, request)
        outcome = await self._sessions.close(identity, fields.session_name("name", request.name))
        assert outcome.session is not None
        return pb.CloseSessionResponse(
            header=self._headers.make(),
            session=messages.session(outcome.session),
            replayed=outcome.replayed,
        )

    @read("sessions.get")
    async def GetSession(self, caller: Caller, request: pb.GetSessionRequest) -> pb.GetSessionResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        session_id = fields.session_name("name", request.name)
        session = await self._sessions.get(caller.principal, session_id, wanted)
        return pb.GetSessionResponse(header=self._headers.make(wanted), session=messages.session(session))


def _offer(offer: pb.SessionOffer) -> OfferRecord:
    return OfferRecord(
        fields.sized("offer.mlkem_public_key", offer.mlkem_public_key, MLKEM_PUBLIC_BYTES),
        fields.sized("offer.x25519_public_key", offer.x25519_public_key, X25519_BYTES),
        fields.sized("offer.nonce", offer.nonce, NONCE_BYTES),
    )


def _answer(answer: pb.SessionAnswer) -> AnswerRecord:
    return AnswerRecord(
        fields.sized("answer.mlkem_ciphertext", answer.mlkem_ciphertext, MLKEM_CIPHERTEXT_BYTES),
        fields.sized("answer.x25519_public_key", answer.x25519_public_key, X25519_BYTES),
        fields.sized("answer.nonce", answer.nonce, NONCE_BYTES),
    )
