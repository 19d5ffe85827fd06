"""A declared field raises the version of whatever contains it, unless it has its default."""

from typing import Annotated

import pytest
from msgspec import UNSET, Struct, UnsetType

from qkms_node.ledger.since import Since, SinceByValue, find_version_of_fields


class Inner(Struct):
    flag: Annotated[bool | UnsetType, Since(5)] = UNSET
    number: Annotated[int, Since(7, when=lambda number: number > 10)] = 0
    name: Annotated[str, SinceByValue(len)] = ""


class Outer(Struct):
    one: Annotated[Inner | None, Since(3)] = None
    many: dict[str, tuple[Inner, ...]] = {}


@pytest.mark.parametrize(
    ("value", "version"),
    [
        (Outer(), 1),
        (Outer(Inner()), 3),
        (Outer(Inner(flag=False)), 5),  # False is encoded too
        (Inner(number=10), 1),
        (Inner(name="ab"), 2),
        (Outer(many={"a": (Inner(flag=True), Inner(number=11), Inner())}), 7),
    ],
)
def test_the_newest_field_in_use_decides(value, version):
    assert find_version_of_fields(value) == version


def test_a_declaration_inside_a_type_is_refused_instead_of_ignored():
    class Misplaced(Struct):
        flag: Annotated[bool, Since(5)] | None = None

    with pytest.raises(TypeError, match="whole type"):
        find_version_of_fields(Misplaced())
