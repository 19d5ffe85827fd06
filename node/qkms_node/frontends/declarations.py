"""Declares what becomes of each field that a protocol defines: it is honoured or refused, never dropped.

A frontend checks requests against its declarations, and `make reference` turns them into
docs/reference/protocols.md. It treats fields that the protocol does not define as its reference server does.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from qkms_node.errors import InvalidField


@dataclass(frozen=True)
class Declaration:
    """The fields of one operation, or of a structure in it, by the protocol's own names."""

    name: str
    honoured: tuple[str, ...] = ()
    refused: Mapping[str, str] = field(default_factory=dict)
    """For each field, the end of an error that begins with its name: "is not supported: use ... instead"."""
    notes: Mapping[str, str] = field(default_factory=dict)
    """For an honoured field, how it differs from the specification or the reference server."""

    def __post_init__(self) -> None:
        if odd := (self.notes.keys() - set(self.honoured)) | (self.refused.keys() & set(self.honoured)):
            raise ValueError(f"{self.name}: {', '.join(sorted(odd))} must be either honoured or refused")

    def check(self, given: Iterable[str], is_set: Callable[[str], bool] = lambda _: True) -> list[str]:
        """Returns the given fields that the protocol does not define.

        Raises InvalidField for a refused field, unless `is_set` says that it has its default value.
        """
        others = [name for name in given if name not in self.honoured]
        for name in others:
            if name in self.refused and is_set(name):
                raise InvalidField(name, self.refused[name])
        return [name for name in others if name not in self.refused]
