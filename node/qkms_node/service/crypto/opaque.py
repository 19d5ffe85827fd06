"""The base of requests and results that hold plaintexts."""

import msgspec

from qkms.redacted import Redacted


class Opaque(Redacted, msgspec.Struct):
    """Does not show its fields. A batch builds one for each item, several times faster than a dataclass."""
