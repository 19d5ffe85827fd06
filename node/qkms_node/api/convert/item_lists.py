"""Converts the lists of a ListedCall to items, and their results back to lists.

An item has the fields that may differ, under the names that they have in the method's request. So a handler reads
an item and a single request alike. An item's result is the value of the response's one field that may differ, or
a tuple if there are several.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, repeat
from typing import Any

import msgspec

from qkms.batchable import LISTED
from qkms.crypto.limits import MAX_CONTEXT_PAIRS
from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.convert import fields
from qkms_node.errors import InvalidField
from qkms_node.service.crypto.opaque import Opaque

_ITEMS = {
    field: msgspec.defstruct("ListedItem", ("name", "request", *method.inputs), bases=(Opaque,))
    for field, method in LISTED.items()
}
"""`request` has what the items of a call share, and `name` is its key, for the audit record."""


def read_items(field: str, listed: pb.ListedCall) -> Iterator[Any]:
    """Returns the items of a call whose method is in LISTED, and whose count is checked. Raises InvalidField."""
    request = getattr(listed.call, field)
    inputs = LISTED[field].inputs
    given = {descriptor.name: values for descriptor, values in listed.lists.ListFields()}
    for name in given.keys() - inputs:
        raise InvalidField(f"lists.{name}", f"is not among those of {field}: {', '.join(inputs) or 'it has none'}")
    for name in given.keys() & {"message", "digest"}:
        if request.WhichOneof("input") not in (name, None):
            raise InvalidField(f"lists.{name}", "cannot be combined; give either messages or digests")
        setattr(request, name, getattr(request, name))  # which of the two is set says what is signed
    columns: list[Iterable[Any]] = []
    for name in inputs:
        shared = getattr(request, name)
        if name == "context":
            columns.append(_read_contexts(fields.context(shared), listed))
        else:
            columns.append(
                _read_list(name, given[name], shared, listed.count) if name in given else repeat(shared)
            )
    return map(_ITEMS[field], repeat(request.name, listed.count), repeat(request), *columns)


def _read_list[T](name: str, values: Sequence[T], shared: object, count: int) -> Sequence[T]:
    if shared:
        raise InvalidField(f"lists.{name}", "is also set in the call; leave one of them out")
    if len(values) != count:
        raise InvalidField(f"lists.{name}", f"has {len(values)} entries, but the call has {count} items")
    return values[:]


def _read_contexts(shared: dict[str, str], listed: pb.ListedCall) -> Iterable[dict[str, str]]:
    lists = listed.lists.context
    if not lists:
        return repeat(fields.CheckedContext(shared))
    if len(lists) > MAX_CONTEXT_PAIRS:
        raise InvalidField("lists.context", f"has {len(lists)} names; the maximum is {MAX_CONTEXT_PAIRS}")
    columns = {name: _read_list("context", lists[name].values, name in shared, listed.count) for name in lists}
    longest = {name: max(map(str.encode, values), key=len).decode() for name, values in columns.items()}
    try:
        fields.context(shared | longest)
        build: type[dict[str, str]] = fields.CheckedContext
    except InvalidField:
        build = dict  # each item is then checked, and only those beyond a limit fail
    contexts = [build(shared) for _ in range(listed.count)]
    for name, values in columns.items():
        for context, value in zip(contexts, values, strict=True):
            context[name] = value
    return contexts


def fill_response(field: str, response: Any, result: Any) -> None:
    """Puts the result of a single call into its response."""
    outputs = LISTED[field].outputs
    if type(result) is not tuple:
        setattr(response, outputs[0], result)
        return
    for name, value in zip(outputs, result, strict=False):
        setattr(response, name, value)
    for each, mac in zip(response.macs if field == "mac" else (), result, strict=False):
        each.mac = mac


def fill_lists(field: str, lists: pb.ItemLists, results: Sequence[Any]) -> None:
    """Puts the results of items with a common response into lists."""
    outputs = LISTED[field].outputs
    if len(outputs) > 1:
        for name, values in zip(outputs, zip(*results, strict=True), strict=True):
            getattr(lists, name).extend(values)
    else:
        getattr(lists, outputs[0]).extend(chain(*results) if type(results[0]) is tuple else results)
