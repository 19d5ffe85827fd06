"""Packs the like items of a batch into ListedCalls, and unpacks their results. Pure."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched, repeat
from typing import Any, NamedTuple

from qkms.batchable import LISTED, MAX_BATCH_BYTES, MAX_BATCH_CALLS, MAX_BATCH_ITEMS
from qkms.v1 import crypto_pb2 as pb
from qkms_client.codec import decode
from qkms_client.consistency import Consistency
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Flow
from qkms_client.types import Grade, Mac

_FRAMING_BYTES = 5
"""The tag and the length before an entry of a list, and a little more."""
_DECODERS: Mapping[str, Callable[[Any], Any]] = {
    "encrypt": decode.encrypted,
    "decrypt": decode.decrypted,
    "rewrap": decode.rewrapped,
    "generate_data_key": decode.data_key,
    "derive_key": decode.derived_key,
    "mac": decode.mac,
    "verify_mac": decode.verification,
    "sign": decode.signature,
    "verify": decode.verification,
    "encapsulate": decode.encapsulated,
    "decapsulate": decode.decapsulated,
}
"""Each result has the method's `ListedMethod.outputs` as its first fields, in that order."""


class Kind(NamedTuple):
    """What like items share. An item holds it as a plain tuple, which takes less time to build.

    Attributes:
        method: The field in CryptoCall.
        lists: The fields of the request that have an item's `values`.
        names: The names in the encryption context.
        options: Further fields of the request, each with its value. The message `parameters` is encoded.
    """

    method: str
    key: str
    consistency: Consistency | None
    lists: tuple[str, ...]
    names: tuple[str, ...] = ()
    options: tuple[tuple[str, Any], ...] = ()


@dataclass(repr=False, slots=True, eq=False)
class Item[T_co]:
    """One call of a batch, with a result of type T_co. Its repr hides the arguments, which may be secret."""

    flow: Callable[..., Flow[T_co]]
    """Makes the call alone. It takes the client's state, `arguments` and the time limit."""
    arguments: tuple[Any, ...] = ()
    """A closure over these would triple the objects that the garbage collector visits for each item."""
    kind: tuple[Any, ...] | None = None
    """What the item shares with like ones, if it can be sent in a list with them."""
    values: tuple[Any, ...] = ()
    context: Mapping[str, str] | None = None

    def start(self, shared: SharedState, timeout: float | None) -> Flow[T_co]:
        """Returns the flow that makes this call alone."""
        return self.flow(shared, *self.arguments, timeout)

    def __bool__(self) -> bool:
        """An item would otherwise be true, so `if batch.verify(...)` would accept any signature."""
        raise TypeError("a batch item is not a result; pass it to the client's `batch` first")


class Group(NamedTuple):
    """The items of one ListedCall, by their positions in the batch."""

    kind: Kind
    positions: Sequence[int]


@dataclass
class Packed:
    """One message, with the group of each of its calls. `size` is an upper bound."""

    request: pb.BatchRequest = field(default_factory=pb.BatchRequest)
    groups: list[Group] = field(default_factory=list)
    size: int = 0
    weight: int = 0


def pack(items: Sequence[Item[Any]]) -> tuple[list[Packed], list[int]]:
    """Returns messages with lists, and the positions of the items that cannot be listed. Raises ValueError."""
    kinds: defaultdict[Any, list[int]] = defaultdict(list)
    for position, item in enumerate(items):
        kinds[item.kind].append(position)
    unlisted = kinds.pop(None, [])
    messages: list[Packed] = []
    for shared, positions in kinds.items():
        kind = Kind(*shared)
        weight = LISTED[kind.method].weight
        parts = [*batched(positions, MAX_BATCH_ITEMS // weight, strict=False)][::-1]
        while parts:
            part = parts.pop()
            columns, contexts = _list_columns(kind, [items[position] for position in part])
            size = _measure(kind, [*columns.values(), *contexts.values()])
            if size <= MAX_BATCH_BYTES:
                message = _find_room(messages, size, weight * len(part))
                message.groups.append(Group(kind, part))
                _fill_call(message.request.calls.add().listed, kind, len(part), columns, contexts)
            elif len(part) > 1:
                parts += part[len(part) // 2 :], part[: len(part) // 2]
            else:
                unlisted += part
    return messages, unlisted


def _list_columns(kind: Kind, items: Sequence[Item[Any]]) -> tuple[dict[str, Any], dict[str, list[str]]]:
    """Returns the values of each field that an item sets, and those of each name in the context."""
    columns = zip(kind.lists, zip(*[item.values for item in items], strict=True), strict=True)
    contexts = {name: [item.context[name] for item in items] for name in kind.names}  # type: ignore[index]
    # An empty message differs from none, so the first list is always sent.
    return {name: values for name, values in columns if name == kind.lists[0] or any(values)}, contexts


def _measure(kind: Kind, columns: Iterable[Sequence[Any]]) -> int:
    """Returns an upper bound on the bytes of a call. A character takes up to four."""
    size = 1_024 + 4 * sum(map(len, (kind.key, *kind.names)))
    size += sum(len(value) for _, value in kind.options if isinstance(value, bytes))
    for values in columns:
        size += sum(map(len, values)) * (4 if isinstance(values[0], str) else 1) + _FRAMING_BYTES * len(values)
    return size


def _find_room(messages: list[Packed], size: int, weight: int) -> Packed:
    """Reserves room in the last message, or else in a new one."""
    if not messages or not (
        len(messages[-1].groups) < MAX_BATCH_CALLS
        and messages[-1].size + size <= MAX_BATCH_BYTES
        and messages[-1].weight + weight <= MAX_BATCH_ITEMS
    ):
        messages.append(Packed())
    messages[-1].size += size
    messages[-1].weight += weight
    return messages[-1]


def _fill_call(
    listed: pb.ListedCall, kind: Kind, count: int, columns: Mapping[str, Any], contexts: Mapping[str, list[str]]
) -> None:
    listed.count = count
    request = getattr(listed.call, kind.method)
    request.name = kind.key
    if kind.consistency is not None:
        request.consistency.CopyFrom(kind.consistency.message())
    for name, value in kind.options:
        if name == "parameters":
            request.parameters.MergeFromString(value)
        else:
            setattr(request, name, value)
    for name, values in columns.items():
        getattr(listed.lists, name).extend(values)
    for name, values in contexts.items():
        if values.count(values[0]) == count:
            request.context[name] = values[0]
        else:
            listed.lists.context[name].values.extend(values)


def unpack(method: str, response: Any, lists: pb.ItemLists) -> Iterator[Any]:
    """Returns the results of the items that share a response."""
    outputs = [getattr(lists, name)[:] for name in LISTED[method].outputs]
    if method == "mac" and response.macs:
        shared = [(each.version, Grade(each.grade), decode.header(response.header)) for each in response.macs]
        found = batched(outputs[0], len(shared), strict=False)
        return ([Mac(mac, *rest) for mac, rest in zip(macs, shared, strict=True)] for macs in found)
    common = _DECODERS[method](response)
    return map(type(common), *outputs, *map(repeat, list(vars(common).values())[len(outputs) :]), strict=False)
