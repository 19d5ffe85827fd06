"""The items of Vault's API hold plaintexts, and do not print them."""

import pytest

from qkms_node.api.handlers.transit import Message
from qkms_node.api.handlers.transit_encryption import Item, ItemRequest, Result

SECRET = b"plaintext"


@pytest.mark.parametrize(
    "item",
    [
        Item({}, SECRET),
        ItemRequest("keys/k", Item({}), SECRET),
        Result(SECRET, b"", 1, False, False, False),
        Message("keys/k", 1, SECRET),
    ],
)
def test_an_item_does_not_show_its_fields(item):
    assert {repr(item), str(item), f"{item}"} == {f"{type(item).__name__}(redacted)"}
