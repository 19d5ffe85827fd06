"""errors.md: the error codes of nodes and of the SDK, their categories, and the exit codes of `qkms`."""

from collections.abc import Iterator

from scripts.reference.markdown import code, inline, table
from scripts.reference.source import describe_attribute

from qkms_client.cli.printing.failure import EXIT_CODES, exit_code
from qkms_client.errors import BY_REASON, Category, QkmsError, Retryable
from qkms_node.api.errors import STATUS

INTRODUCTION = """\
Every error has a stable code. gRPC carries it as `ErrorInfo.reason`, the SDK raises a class of
`qkms_client.errors` with the code in `reason`, and `qkms` prints it on standard error.
[`QkmsError`](sdk.md#qkmserror) is the base of all these classes, and stands for codes that have no class of their
own. Classes marked ↻ are `Retryable`."""
WITHOUT_CLASS = {
    "CA_NOT_HERE": "This node has no CA that may sign, or cannot store one. Call another node.",
    "CA_UNAVAILABLE": "No node could sign the certificate. Start a signing node, or run `qkms cert intermediate`.",
    "CSR_REFUSED": "The certificate signing request is malformed, or does not suit the caller.",
    "JOIN_TOKEN_EXPIRED": "The join token has expired. Add the member again for a new one.",
    "JOIN_TOKEN_INVALID": "The join token is for another node, or a newer one has replaced it.",
    "JOIN_TOKEN_USED": "The join token was used for another request. If that was not yours, remove the member.",
    "NOT_A_MEMBER": "The node is not a member of this cluster. Add it first.",
}
"""The meaning of the codes that have no class, and so no docstring."""


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# Errors and exit codes"
    yield INTRODUCTION
    header = ("Code and SDK class", "gRPC status", "Category", "Exit code", "Meaning")
    yield "## Errors from nodes"
    yield "`PERMISSION_DENIED` has the status `UNAUTHENTICATED` if the caller's certificate names no principal."
    yield table(header, map(_describe, sorted(STATUS)))
    yield "## Errors from the client"
    yield table(header, map(_describe, sorted(BY_REASON.keys() - STATUS.keys())))
    yield "## Categories"
    yield "An error's `category` and `http_status` tell a web service how to respond."
    rows = [
        (code(each.name), str(each.value), inline(describe_attribute(Category, each.name))) for each in Category
    ]
    yield table(("Category", "HTTP status", "Meaning"), rows)
    yield "## Exit codes"
    yield table(
        ("Exit code of `qkms`", "Meaning"), [(str(number), inline(text)) for number, text in EXIT_CODES.items()]
    )


def _describe(reason: str) -> tuple[str, ...]:
    kind = BY_REASON.get(reason, QkmsError)
    meaning = WITHOUT_CLASS[reason] if kind is QkmsError else inline(kind.__doc__)
    advice = f" {inline(kind.advice[0].upper() + kind.advice[1:])}." if kind.advice else ""
    return (
        f"{code(reason)}<br>{code(kind.__name__)}{' ↻' * issubclass(kind, Retryable)}",
        code(STATUS[reason].name) if reason in STATUS else "",
        code(kind.category.name),
        str(exit_code(kind("", reason=reason))),
        meaning + advice,
    )
