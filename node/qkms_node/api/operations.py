"""Operations: what the pipeline runs. A decorator on its handler declares each one.

    class KeyHandlers(Handlers):
        SERVICE = "KeyService"

        @read("keys.get")
        async def GetKey(self, caller: Caller, request: pb.GetKeyRequest) -> pb.GetKeyResponse: ...

`handlers.GetKey` is then an Operation, which only the pipeline calls. A handler is a coroutine function, an
asynchronous generator for a stream, or a plain function, which waits through `service.work.waiting`.
"""

import inspect
from collections.abc import Callable, Coroutine, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, TypedDict, Unpack, overload

from qkms_node.api.caller import Caller


class Audited(Enum):
    """Which calls of an operation have an audit record."""

    BEFORE_RESPONSE = auto()
    """All, and the response waits until the record is durable."""
    IF_POSSIBLE = auto()
    """All, but calls are also served while the audit log cannot be written."""
    REFUSALS = auto()
    """Like IF_POSSIBLE, but only refused calls have a record and a log line."""


@dataclass(frozen=True, slots=True, eq=False)
class Operation[Request, Response]:
    """A typed handler, and what the pipeline must know about it."""

    handler: Callable[[Caller, Any], Any]
    actions: tuple[str, ...]
    """The pipeline sends a response only if the guard has allowed one of these. Empty: it needs none."""
    writes: bool
    is_async: bool
    name: str = ""
    """The method in audit records, metrics and logs. Several operations may be forms of one method."""
    cost: Callable[[Any], int] | None = None
    """Estimates the bytes of a response that can be much larger than its request."""
    kind: Callable[[Any], Hashable] | None = None
    """For a handler that takes a list, returns all of a request that its admission depends on (`read_each`)."""
    rarely_waits: bool = False
    """Whether an asynchronous handler mostly ends in its first step. The pipeline then takes that step at once."""
    urgent: bool = False
    """Whether the operation withdraws access or reports status, so that a busy node must serve it."""
    is_watch: bool = False
    """Whether it is a stream that is mostly idle, and counts against the limit of watches instead of calls."""
    audited: Audited = Audited.BEFORE_RESPONSE
    administers: bool = False
    """Whether the operation involves neither keys nor roots."""
    at_witness: bool = False
    """Whether a witness serves it: it concerns only the status, seal or audit log of the responding node."""
    at_witness_for_nodes: bool = False
    """Whether a witness serves it to other nodes, although clients must not rely on a witness for it."""
    for_witnesses: bool = False
    """Whether a witness may call it at another node (`access.witnesses`)."""
    when_superseded: bool = False
    """Whether a node of a cluster that was given up still serves it, like those `at_witness`, to save its keys."""


class _Options(TypedDict, total=False):
    name: str
    cost: Callable[[Any], int]
    kind: Callable[[Any], Hashable]
    rarely_waits: bool
    urgent: bool
    is_watch: bool
    audited: Audited
    administers: bool
    at_witness_for_nodes: bool
    for_witnesses: bool
    when_superseded: bool


class Handlers:
    """A group of operations. `SERVICE` is the prefix of the name of each operation that declares none."""

    SERVICE = ""
    ADMINISTERS = False
    """Sets `Operation.administers` for the whole group."""
    AT_WITNESS = False
    """Sets `Operation.at_witness` for the whole group."""

    def list_operations(self) -> Iterator[Operation[Any, Any]]:
        """Yields every operation of the group."""
        for name, _ in inspect.getmembers_static(self.__class__, lambda member: isinstance(member, _Declared)):
            yield getattr(self, name)


class _Declared[Request, Response]:
    """Becomes an Operation, bound to its group, when it is first read."""

    def __init__(self, function: Any, declaration: _Declaration) -> None:
        self._function = function
        waits = inspect.iscoroutinefunction(function)
        self._unbound: Operation[Request, Response] = Operation(
            function, declaration.actions, declaration.writes, waits, **declaration.options
        )

    def __get__(self, group: Handlers, _: type) -> Operation[Request, Response]:
        method = self._function.__name__
        name = self._unbound.name or f"{group.SERVICE}/{method}"
        operation = vars(group)[method] = replace(
            self._unbound,
            handler=self._function.__get__(group),
            name=name,
            administers=self._unbound.administers or group.ADMINISTERS,
            at_witness=group.AT_WITNESS,
        )
        return operation


@dataclass(frozen=True)
class _Declaration:
    actions: tuple[str, ...]
    writes: bool
    options: _Options

    @overload
    def __call__[Request, Response](
        self, function: Callable[[Any, Caller, Request], Coroutine[Any, Any, Response]]
    ) -> _Declared[Request, Response]: ...
    @overload
    def __call__[Request, Response](
        self, function: Callable[[Any, Caller, Request], Response]
    ) -> _Declared[Request, Response]: ...
    def __call__(self, function: Any) -> _Declared[Any, Any]:
        return _Declared(function, self)


def read(*actions: str, **options: Unpack[_Options]) -> _Declaration:
    """Declares an operation that changes nothing. See Operation."""
    return _Declaration(actions, False, options)


def read_each[Request, Response](
    action: str, **options: Unpack[_Options]
) -> Callable[[Callable[[Any, Caller, Sequence[Request]], Iterator[Response]]], _Declared[Request, Response]]:
    """Declares an operation whose handler takes a list of requests of one `kind`, and yields their responses.

    A single call is a list of one. The handler asks the guard and waits only before its first response, and the
    audit record of all requests shows those decisions. It may stop after any response, and then gets the remaining
    requests in another call (`api.batch`). The function `kind` sees unchecked requests, and must not raise.
    """
    assert "kind" in options
    return lambda function: _Declared(function, _Declaration((action,), False, options))


def write(*actions: str, **options: Unpack[_Options]) -> _Declaration:
    """Declares an operation that may change something. See Operation."""
    return _Declaration(actions, True, options)
