"""Frozen dataclasses whose methods are compiled on first use.

`dataclass` compiles six methods for each class. For the SDK's records that took a quarter of its import, although
a program uses few of them. Compiling one later imports nothing and takes no lock, and doing it twice is harmless.
So it is safe in any thread, after a fork, and in a signal handler.
"""

from dataclasses import FrozenInstanceError, dataclass, field
from typing import Any, dataclass_transform

_OPTIONS = {"__init__": "init", "__repr__": "repr", "__eq__": "eq", "__hash__": "eq"}
"""The option of `dataclass` that generates each method."""


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen[T](cls: type[T]) -> type[T]:
    """Like `dataclass(frozen=True)`, for a class without bases that defines none of the generated methods."""
    if cls.__bases__ != (object,) or vars(cls).keys() & {*_OPTIONS, "__setattr__", "__delattr__"}:
        raise TypeError(f"{cls.__name__} needs dataclass(frozen=True)")
    cls.__doc__ = cls.__doc__ or cls.__name__  # `dataclass` would derive one from `__init__`
    record: Any = dataclass(init=False, repr=False, eq=False)(cls)
    for option in ("frozen", *_OPTIONS.values()):
        setattr(record.__dataclass_params__, option, True)
    for name in _OPTIONS:
        setattr(record, name, _Uncompiled(record, name))

    def assign(self: Any, name: str, value: object) -> None:
        _refuse_change(record, self, name, "assign to")
        super(record, self).__setattr__(name, value)

    def delete(self: Any, name: str) -> None:
        _refuse_change(record, self, name, "delete")
        super(record, self).__delattr__(name)

    record.__setattr__ = assign
    record.__delattr__ = delete
    return cls


class _Uncompiled:
    """Stands for a method of a record, and replaces itself with it on first use."""

    def __init__(self, record: type, name: str) -> None:
        self._record = record
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        record = self._record
        options = dict.fromkeys(_OPTIONS.values(), False) | {_OPTIONS[self._name]: True}
        # A subclass has the same fields, so the method that `dataclass` writes for it fits the record.
        names = {name: getattr(record, name) for name in ("__module__", "__qualname__", "__doc__")}
        twin: type = dataclass(frozen=True, **options)(type(record.__name__, (record,), names))
        method = vars(twin)[self._name]
        setattr(record, self._name, method)
        return method.__get__(instance, owner)


def _refuse_change(record: Any, instance: object, name: str, verb: str) -> None:
    """A subclass may have attributes of its own, as with `dataclass`."""
    if type(instance) is record or name in record.__dataclass_fields__:
        raise FrozenInstanceError(f"cannot {verb} field {name!r}")
