"""One end's state while a session is being established.

Holds the key pair or the answer, the nonce, the proof and the request ids, so that an
interrupted open or join can be retried with exactly the same messages. New messages
would be refused with SESSION_EXISTS or SESSION_STATE.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from uuid import UUID, uuid4

from qkms.crypto.kem import HybridPrivateKey
from qkms.crypto.session import (
    NONCE_SEED_BYTES,
    Initiator,
    Offer,
    Parameters,
    Party,
    Responder,
    SessionKeys,
    signer_nonce,
)
from qkms_client.errors import SessionRejected
from qkms_client.types.names import session_id as canonical


@dataclass(frozen=True, repr=False, eq=False)
class Agreed:
    """One end's state once the session is answered. `peer_signs`: the peer's nonce announces a signature."""

    party: Party
    parameters: Parameters
    keys: SessionKeys
    th: bytes
    peer: str
    peer_signs: bool


class PendingSession:
    """One end's state while a session is being established.

    Create one per session and end; pass the same one to retry open_session or join_session.
    """

    def __init__(
        self,
        session_id: str | UUID | None = None,
        *,
        new_id: Callable[[], UUID] = uuid4,
        random_bytes: Callable[[int], bytes] = secrets.token_bytes,
    ) -> None:
        self.session_id = canonical(session_id or new_id())
        self.request_id = str(new_id())
        self.confirm_request_id = str(new_id())
        self.proof = b""
        """Sent after this end's confirmation tag. Kept, because most signatures differ each time."""
        self.agreed: Agreed | None = None
        self._nonce = signer_nonce(random_bytes(NONCE_SEED_BYTES))
        self._initiator: Initiator | None = None
        self._responder: tuple[Offer, Responder] | None = None

    def initiator(self) -> Initiator:
        """The offering end; the first call generates its key pair."""
        if self._responder is not None:
            raise ValueError("this PendingSession has joined a session; create another one to open a session")
        if self._initiator is None:
            self._initiator = Initiator(HybridPrivateKey.generate(), self._nonce)
        return self._initiator

    def responder(self, offer: Offer) -> Responder:
        """The answering end; the first call encapsulates. Raises SessionRejected for a different offer."""
        if self._initiator is not None:
            raise ValueError("this PendingSession has opened a session; create another one to join a session")
        if self._responder is None:
            self._responder = (offer, Responder(offer, self._nonce))
        if self._responder[0] != offer:
            raise SessionRejected(f"the offer of session {self.session_id} changed after it was answered")
        return self._responder[1]

    def __repr__(self) -> str:
        return f"PendingSession({self.session_id}, keys redacted)"

    def __reduce__(self) -> str:
        raise TypeError("a PendingSession holds private keys and cannot be pickled")
