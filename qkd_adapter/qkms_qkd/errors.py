"""Errors of the QKD adapter: what a link could not do, at which KME, and what to do next.

Codes are stable: callers branch on `code`, people read the message. Messages never hold key bytes.
"""

from typing import Literal, Self, get_args

LinkErrorCode = Literal[
    "KME_UNREACHABLE",  # no connection, or no response within the timeout
    "KME_UNAUTHORIZED",  # TLS failed, or the KME does not accept us as a party to the key
    "KME_REFUSED",  # a well-formed refusal of the request itself
    "KME_BAD_ANSWER",  # a response outside the protocol: HTML, wrong JSON, 5xx, too long
    "KEY_WRONG_LENGTH",
    "KEY_NOT_FOUND",
    "KEY_FILE_REFUSED",  # a key file or its folder has wrong permissions, owner or content
    "KEY_REPLAYED",
    "KEY_STALE",
    "KEY_RELAYED",  # a trusted relay has seen the key, and relayed keys are not admitted
    "KEY_NOT_QUANTUM",  # no QKD link lies between the two ends, or the KME reports a grade below QKD
    "KEY_SUSPECT",  # distilled while its link had an abnormal QBER
    "STORE_EXHAUSTED",
    "LINK_DOWN",
    "QBER_TOO_HIGH",
    "QBER_UNKNOWN",  # the configured source of the QBER fails or is stale
]

LINK_ERROR_CODES: frozenset[str] = frozenset(get_args(LinkErrorCode))
NOT_ARRIVED = frozenset({"KEY_NOT_FOUND", "KME_REFUSED", "STORE_EXHAUSTED"})
"""How KMEs refuse to deliver a key to the slave that the master's KME has not sent them yet."""


class LinkError(Exception):
    """A link operation failed; `kme` names the KME, `code` is stable, `message` says what happened."""

    def __init__(self, kme: str, code: LinkErrorCode, message: str) -> None:
        super().__init__(f"KME {kme}: {message} [{code}]")
        self.kme = kme
        self.code: LinkErrorCode = code
        self.message = message

    def copy(self) -> Self:
        """Returns an equal error without a traceback.

        Store only a copy of an error that is also raised: its traceback would keep the callers' variables in
        memory, and with them the keys that they have drawn.
        """
        made = type(self).__new__(type(self), *self.args)
        vars(made).update(vars(self))
        return made


class NoResponseError(LinkError):
    """A request had no response in time; the KME may have acted on it."""

    def __init__(self, kme: str, message: str) -> None:
        super().__init__(kme, "KME_UNREACHABLE", message)
