"""Reasons why a block ends without a key. Codes are stable; messages never hold key bits."""

from typing import Literal

DiscardCode = Literal[
    "QBER_TOO_HIGH",  # above the configured limit, or too high for any key
    "NO_SECRET_BITS",  # the finite-size bound leaves nothing
    "NOT_VERIFIED",  # the corrected keys differ
    "DETECTORS_BLINDED",  # a monitor of the receiver raised an alarm
    "AUTHENTICATION_KEY_NOT_SHARED",  # the parties have no common slot, according to unauthenticated messages
    "MESSAGE_FORGED",  # a tag does not match the received messages
    "MESSAGE_MALFORMED",  # a message is out of sequence or invalid
    "PEER_DISCARDED",  # the other party gave up; its reason is in the message, unauthenticated
]


class BlockDiscarded(Exception):
    """The block yields no key. The link may continue with the next one."""

    def __init__(self, code: DiscardCode, message: str) -> None:
        super().__init__(f"{message} [{code}]")
        self.code: DiscardCode = code
        self.message = message


class AuthenticationKeyExhausted(Exception):
    """No key is left to authenticate a block. The link must stop until both ends get a new secret."""

    code = "AUTHENTICATION_KEY_EXHAUSTED"

    def __init__(self) -> None:
        super().__init__(
            "no authentication key is left and no block produced new ones; stop the link and give both ends a new"
            f" pre-shared secret [{self.code}]"
        )
