"""The base of requests and results that hold plaintexts."""

import msgspec


class Opaque(msgspec.Struct, eq=False):
    """Does not show its fields. A batch builds one for each item, several times faster than a dataclass."""

    __repr__ = object.__repr__
