"""Errors of the keys layer, based on `qkms.errors`; each has a stable `code` and contains no secret."""

from qkms.errors import CryptoError


class SecretWiped(CryptoError):
    """A secret was used after it was wiped. This is a bug in the program."""

    code = "SECRET_WIPED"


class CommitmentMismatch(CryptoError):
    """A root does not match its commitment. Nothing may be derived from it."""

    code = "COMMITMENT_MISMATCH"


class EnvelopeRejected(CryptoError):
    """A root envelope cannot be unwrapped: it is for another node or epoch, was altered, or uses another QKD
    key."""

    code = "SHARE_REJECTED"


class WrapRejected(CryptoError):
    """A wrapped key version cannot be unwrapped: it was altered, or belongs to another key, version or epoch."""

    code = "WRAP_REJECTED"


class MaterialRejected(CryptoError):
    """Imported material does not suit its key: it has the wrong algorithm or size, or is malformed or weak."""

    code = "MATERIAL_REJECTED"


class CheckValueMismatch(CryptoError):
    """A key version's material or public half does not match its check value."""

    code = "CHECK_VALUE_MISMATCH"


class InputRefused(CryptoError):
    """The algorithm of a key does not accept an input; `field` is its name in the request."""

    code = "INPUT_REFUSED"

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"{field} {problem}")
        self.field = field
        self.problem = problem


class PlaintextTooLong(CryptoError):
    """A plaintext is too long for the algorithm; `limit` is in bytes."""

    code = "PLAINTEXT_TOO_LONG"

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(f"has {size} bytes; the maximum is {limit}")
        self.limit = limit


class LocalSealRejected(CryptoError):
    """A sealed store cannot be opened: it belongs to another key file or node, or was altered."""

    code = "LOCAL_SEAL_REJECTED"


class LinkRecordRejected(CryptoError):
    """A record of a node link cannot be decrypted; the connection must be closed."""

    code = "LINK_RECORD_REJECTED"
