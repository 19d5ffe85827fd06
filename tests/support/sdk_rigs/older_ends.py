"""Both ends of a session as clients of release c338fb7 run them: random nonces, a plain tag sent at once."""

import secrets
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

from google.protobuf.message import Message

from qkms.crypto import session as schedule
from qkms.crypto.kem import HybridPrivateKey
from qkms.crypto.session import Initiator, Parameters, Party, Responder, SessionKeys
from qkms.v1 import session_pb2 as pb
from qkms_client.errors import SessionNotEstablished
from qkms_client.flows.sessions import relayed
from qkms_client.transport.flow import Pause, Send
from qkms_client.transport.methods import method_of

LOOKS = 20
KeysFlow = Generator[Any, Any, SessionKeys]


@dataclass(frozen=True)
class OlderEnd:
    """Flows of one session at one node. Each returns the session's keys or raises SessionNotEstablished."""

    session_id: str
    node: str = "node-1"

    def open(self, responder: str) -> KeysFlow:
        """The initiator's flow."""
        end = Initiator(HybridPrivateKey.generate(), secrets.token_bytes(32))
        offer = relayed.offer_message(end.offer)
        yield self._change(
            pb.OpenSessionRequest(session_id=self.session_id, responder=responder, suite=1, offer=offer),
            pb.OpenSessionResponse,
        )
        for _ in range(LOOKS):
            read = (yield self._read()).response
            if read.psk:
                keys, th = end.finish(
                    self._parameters(read.session), relayed.answer(read.session.answer), read.psk
                )
                return (yield from self._confirm(Party.INITIATOR, keys, th))
            yield Pause(0.05)
        raise SessionNotEstablished("nobody has joined")

    def join(self) -> KeysFlow:
        """The responder's flow."""
        while (read := (yield self._read())).error is not None:
            yield Pause(0.05)
        session = read.response.session
        end = Responder(relayed.offer(session.offer), secrets.token_bytes(32))
        answer = relayed.answer_message(end.answer)
        answered = yield self._change(
            pb.JoinSessionRequest(name=self._name, answer=answer), pb.JoinSessionResponse
        )
        keys, th = end.finish(self._parameters(session), answered.response.psk)
        return (yield from self._confirm(Party.RESPONDER, keys, th))

    def _confirm(self, party: Party, keys: SessionKeys, th: bytes) -> KeysFlow:
        tag = schedule.confirm_tag(keys, party, th)
        yield self._change(pb.ConfirmSessionRequest(name=self._name, tag=tag), pb.ConfirmSessionResponse)
        peer = Party.RESPONDER if party is Party.INITIATOR else Party.INITIATOR
        for _ in range(LOOKS):
            session: pb.Session = (yield self._read()).response.session
            if tag := session.responder_tag if peer is Party.RESPONDER else session.initiator_tag:
                schedule.check_tag(keys, peer, th, tag)
                return keys
            yield Pause(0.05)
        raise SessionNotEstablished("the peer has not confirmed its keys")

    @property
    def _name(self) -> str:
        return f"sessions/{self.session_id}"

    def _read(self) -> Send:
        return self._send(pb.JoinSessionRequest(name=self._name), pb.JoinSessionResponse)

    def _change(self, request: Any, response: type[Message]) -> Send:
        request.request_id = str(uuid4())
        return self._send(request, response)

    def _send(self, request: Message, response: type[Message]) -> Send:
        return Send(self.node, method_of(request, response), request, 60.0)

    def _parameters(self, session: pb.Session) -> Parameters:
        key_ids = tuple(session.qkd_key_ids)
        return Parameters(self.session_id, session.initiator, session.responder, session.root_epoch, key_ids)
