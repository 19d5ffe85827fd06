"""The limits on what is encrypted and decrypted. Nodes and leased keys check them with this code. Pure.

Decryption has no limit on the additional authenticated data, apart from the size of a request: leased keys of
earlier releases encrypted with any amount, and their ciphertexts must stay readable.
"""

from collections.abc import Mapping

from qkms.errors import InvalidInput

MAX_DATA_BYTES = 65_536
"""For a plaintext, its additional authenticated data, and a message to sign or authenticate."""
MAX_CIPHERTEXT_BYTES = 131_072
MAX_CONTEXT_PAIRS = 32
MAX_CONTEXT_BYTES = 256
"""For each name and each value."""

AAD = "additional_authenticated_data"


class FieldRefused(InvalidInput):
    """A field of a request is invalid. `code` and `metadata` are those of the error for the caller."""

    def __init__(self, field: str, problem: str, code: str = "INVALID_FIELD", **metadata: str) -> None:
        super().__init__(f"{field}: {problem}")
        self.field = field
        self.problem = problem
        self.code = code
        self.metadata = metadata


def refuse_size(field: str, size: int, limit: int) -> FieldRefused:
    """The error for a field of more than `limit` bytes."""
    problem = f"is {size} bytes, the limit is {limit}"
    code = "INVALID_FIELD"
    if field == "plaintext":
        problem = f"{problem}; encrypt large data with a data key"
        code = "PLAINTEXT_TOO_LARGE"
    return FieldRefused(field, problem, code, limit=str(limit))


def refuse_unverified() -> FieldRefused:
    """One error for altered data, a wrong context and wrong authenticated data: more would be an oracle."""
    problem = "does not verify: it was altered, or the key, the context or the authenticated data is wrong"
    return FieldRefused("ciphertext", problem, "CIPHERTEXT_REJECTED")


def check_data(field: str, value: bytes) -> None:
    """Checks a plaintext, its additional authenticated data, or a message. Raises FieldRefused."""
    if len(value) > MAX_DATA_BYTES:
        raise refuse_size(field, len(value), MAX_DATA_BYTES)


def check_ciphertext(field: str, value: bytes) -> None:
    """Checks the size of a ciphertext, signature or MAC. Raises FieldRefused."""
    if len(value) > MAX_CIPHERTEXT_BYTES:
        raise refuse_size(field, len(value), MAX_CIPHERTEXT_BYTES)


def check_context(pairs: Mapping[str, str]) -> None:
    """Checks an encryption context. Raises FieldRefused, the same for every order of the pairs."""
    if len(pairs) > MAX_CONTEXT_PAIRS:
        raise FieldRefused("context", f"has {len(pairs)} pairs; the maximum is {MAX_CONTEXT_PAIRS}")
    if "" in pairs:
        raise FieldRefused("context", "has a pair with an empty name")
    first = None
    for name, text in pairs.items():
        if max(len(name.encode()), len(text.encode())) > MAX_CONTEXT_BYTES:
            first = min(name, first or name)
    if first is not None:
        raise FieldRefused("context", f"pair {first[:32]!r} has a name or value over {MAX_CONTEXT_BYTES} bytes")
