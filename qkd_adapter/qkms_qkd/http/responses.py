"""Parses the HTTP responses of KMEs, whatever the protocol: JSON bodies, refusals, key ids. Pure.

A refusal becomes a LinkError. Its code comes from our own stable code in the body, else from the message text,
else from the HTTP status. The standards define neither a status nor a message for an empty key store, so every KME
has its own.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, cast

import msgspec

from qkms_qkd.errors import LINK_ERROR_CODES, LinkError, LinkErrorCode
from qkms_qkd.unreadable import UNREADABLE

MAX_KEY_ID_CHARACTERS = 128
_MAX_QUOTED_CHARACTERS = 200
_EXHAUSTED = re.compile(
    r"exhaust|deplet|insufficient|not enough|too few|(lack|out) of key|no (\w+ )?keys?\b|reserve any key"
    r"|\b0 (\w+ )?keys|(pool|store|buffer) (is )?empty|empty (\w+ )?(pool|store|buffer)"
    r"|not available|unavailable key|than available|exceeds the (generated|available|stored)"
)
_NOT_FOUND = re.compile(r"not found|unknown key|no such key|(does|do) not exist")
_KEY_GONE = re.compile(r"\bkeys?\b[^:,;]*\b(expired|not found|not exist)|(expired|unknown) keys?\b")
_CREDENTIALS = re.compile(r"certificate|token|session|licen[cs]e|(api|access|private|public).key|key stream")
_MESSAGES = ("message", "detail", "error", "description", "reason")
_NONE: Mapping[int, LinkErrorCode] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response of a KME. The body may hold keys, so repr leaves it out.

    Attributes:
        certificate: The SHA-256 of the server's certificate in hexadecimal, or empty if it is unknown.
        grade: The value of the header `grades.SKIP_HEADER`.
        validity: The Unix times at which that certificate begins and ends.
        tls_group: The key exchange of the connection, or empty if it is unknown.
    """

    status: int
    content_type: str
    body: bytes
    certificate: str = ""
    grade: str = ""
    validity: tuple[int, int] | None = None
    tls_group: str = ""

    def __repr__(self) -> str:
        return f"HttpResponse(status={self.status}, body=<{len(self.body)} bytes redacted>)"


def decode_response[Struct: msgspec.Struct](
    kme: str,
    response: HttpResponse,
    struct: type[Struct],
    standard: str,
    bare: Mapping[int, LinkErrorCode] = _NONE,
) -> Struct:
    """Decodes a 200 response; `standard` names its format in errors. `bare`: see `refusal`. Raises LinkError."""
    if response.status != 200:
        raise refusal(kme, response, bare)
    try:
        return msgspec.json.decode(response.body, type=struct, strict=False)
    except UNREADABLE as error:
        raise LinkError(
            kme,
            "KME_BAD_ANSWER",
            f"returned HTTP 200 with {_describe_body(response)}, which is not the format of {standard} ({error})",
        ) from None


def refusal(kme: str, response: HttpResponse, bare: Mapping[int, LinkErrorCode] = _NONE) -> LinkError:
    """The LinkError for a response other than 200. `bare` maps a status without a reason to its error code."""
    body = _refusal_fields(response)
    if response.status in (401, 403):
        return _explain_denial(kme, response.status, body[0] if body else "")
    if body is None and b"certificate" in response.body:
        return LinkError(
            kme,
            "KME_UNAUTHORIZED",
            f"returned HTTP {response.status}: the web server in front of it rejects our certificate; "
            "check CA and dates",
        )
    if body is None and response.status in bare:
        return LinkError(
            kme, bare[response.status], f"returned HTTP {response.status} without a reason; check the KME's log"
        )
    if body is None:
        return LinkError(
            kme,
            "KME_BAD_ANSWER",
            f"returned HTTP {response.status} with {_describe_body(response)}; check the KME's log",
        )
    message, code = body
    words = _normalize(message)
    if code is not None:
        return LinkError(kme, code, message)
    if _NOT_FOUND.search(words):
        return LinkError(kme, "KEY_NOT_FOUND", f"returned HTTP {response.status}: {message}")
    if _EXHAUSTED.search(words):
        return LinkError(kme, "STORE_EXHAUSTED", f"returned HTTP {response.status}: {message}")
    if response.status in (400, 422):
        return LinkError(kme, "KME_REFUSED", f"returned HTTP {response.status}: {message}")
    return LinkError(kme, "KME_BAD_ANSWER", f"returned HTTP {response.status}: {message}")


def _explain_denial(kme: str, status: int, message: str) -> LinkError:
    """Some KMEs also answer 401 or 403 for an empty store or an expired key, which only their message tells."""
    words = _normalize(message)
    if _EXHAUSTED.search(words):
        return LinkError(kme, "STORE_EXHAUSTED", f"returned HTTP {status}: {message}")
    if _KEY_GONE.search(words) and not _CREDENTIALS.search(words):
        return LinkError(kme, "KEY_NOT_FOUND", f"returned HTTP {status}: {message}")
    return LinkError(
        kme,
        "KME_UNAUTHORIZED",
        f"returned HTTP {status}: {message or 'it does not accept us as a party to this request'}; check which "
        "SAE it maps our certificate to, and that the key was drawn for that SAE",
    )


def _refusal_fields(response: HttpResponse) -> tuple[str, LinkErrorCode | None] | None:
    """The message and our own stable code of a refusal; None when the body has no message."""
    try:
        body: Any = msgspec.json.decode(response.body)
    except UNREADABLE:
        is_text = response.content_type.startswith("text/plain")
        body = response.body[: 4 * _MAX_QUOTED_CHARACTERS].decode(errors="replace") if is_text else None
    if isinstance(body, str) and body:
        body = {"message": body}
    if not isinstance(body, dict):
        return None
    message = next((body[name] for name in _MESSAGES if body.get(name) is not None), None)
    if message is None:
        return None
    # The text of a foreign KME ends up in our logs: keep one printable line of bounded length.
    text = "".join(c if c.isprintable() else " " for c in str(message)[:_MAX_QUOTED_CHARACTERS])
    details = body.get("details")
    for detail in details if isinstance(details, list) else []:
        code = detail.get("code") if isinstance(detail, dict) else None
        if isinstance(code, str) and code in LINK_ERROR_CODES:
            return text, cast(LinkErrorCode, code)
    return text, None


def _normalize(message: str) -> str:
    return message.lower().replace("_", " ")


def _describe_body(response: HttpResponse) -> str:
    if not response.body:
        return "an empty body"
    kind = response.content_type.partition(";")[0].strip()[:40]
    return f"{len(response.body)} bytes of {kind if kind.isprintable() and kind else 'no stated type'}"


def check_key_id(kme: str, key_id: str) -> None:
    """Raises LinkError unless the id is safe to put in a log line and a URL."""
    if not (0 < len(key_id) <= MAX_KEY_ID_CHARACTERS and key_id.isascii() and key_id.isprintable()):
        raise LinkError(
            kme,
            "KME_BAD_ANSWER",
            f"a key_ID is not 1 to {MAX_KEY_ID_CHARACTERS} printable ASCII characters; the response was discarded",
        )
