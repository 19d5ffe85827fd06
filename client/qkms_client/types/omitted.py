"""Tells a text field that was left out from one that was given an empty value, as by an unset variable."""


class Omitted(str):
    """The default of a field whose absence selects more. It equals the empty string."""

    __slots__ = ()


OMITTED: str = Omitted()
