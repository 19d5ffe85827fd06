"""A `frozen` class behaves like one of `dataclass(frozen=True)`, whichever method is used first."""

import copy
import dataclasses
import inspect
import pickle
import pprint
import sys
from dataclasses import dataclass, field

import pytest

from qkms_client.types.frozen import frozen


def define(decorator):
    @decorator
    class Record:
        """A record."""

        name: str
        sizes: tuple[int, ...] = field(default_factory=tuple)
        secret: str = field(default="hidden", repr=False, compare=False, kw_only=True)

        def __post_init__(self):
            object.__setattr__(self, "name", self.name.lower())

    Record.__qualname__ = "Record"
    return Record


def build_without_init(kind):
    """As pickle does."""
    record = object.__new__(kind)
    vars(record).update(name="a", sizes=(), secret="")
    return record


def extend(kind):
    @dataclass(frozen=True)
    class Extended(kind):
        more: int = 1

    return dataclasses.astuple(Extended("A", more=2))


def subclass(kind):
    class Child(kind):
        def __init__(self):
            super().__init__("A")
            self.own = self.other = 1
            del self.other

    return vars(Child()), kind("B").name, Child() == kind("A")


USES = {
    "init": lambda kind: vars(kind("A", secret="s")),
    "missing argument": lambda kind: kind(),
    "keyword only": lambda kind: kind("a", (), "s"),
    "signature": lambda kind: str(inspect.signature(kind)),
    "repr": lambda kind: repr(build_without_init(kind)),
    "pprint": lambda kind: pprint.pformat(kind("a" * 50, (1,) * 30)),
    "eq": lambda kind: (build_without_init(kind) == kind("a"), kind("a") != kind("b"), kind("a") == ("a", ())),
    "hash": lambda kind: hash(build_without_init(kind)),
    "assign": lambda kind: setattr(kind("a"), "name", "b"),
    "add": lambda kind: setattr(kind("a"), "other", "b"),
    "delete": lambda kind: delattr(kind("a"), "name"),
    "replace": lambda kind: dataclasses.asdict(dataclasses.replace(kind("a"), name="B")),
    "copy": lambda kind: vars(copy.deepcopy(kind("a"))),
    "pickle": lambda kind: vars(pickle.loads(pickle.dumps(kind("a")))),  # noqa: S301
    "match": lambda kind: kind.__match_args__,
    "options": lambda kind: repr(kind.__dataclass_params__),
    "extend": extend,
    "subclass": subclass,
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_first_and_later_uses_match_a_dataclass(use, monkeypatch):
    def outcomes(decorator):
        kind = define(decorator)
        monkeypatch.setattr(sys.modules[__name__], "Record", kind, raising=False)
        for _ in range(2):
            try:
                yield use(kind)
            except (TypeError, dataclasses.FrozenInstanceError) as error:
                yield type(error), str(error).rpartition(".")[2]

    assert list(outcomes(frozen)) == list(outcomes(dataclass(frozen=True)))


def test_only_the_methods_in_use_are_compiled():
    kind = define(frozen)
    kind("a")
    assert [name for name in ("__init__", "__repr__", "__eq__") if inspect.isfunction(vars(kind)[name])] == [
        "__init__"
    ]


def test_a_record_can_be_built_while_its_first_use_is_interrupted():
    """As by a signal handler, or by another thread."""
    kind = define(frozen)
    built = []

    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_name == "_process_class":
            built.append(kind("B").name)

    sys.setprofile(interrupt)
    try:
        built.append(kind("A").name)
    finally:
        sys.setprofile(None)
    assert built == ["b", "a"]


def test_a_method_of_the_class_is_never_replaced():
    with pytest.raises(TypeError, match="Secret needs dataclass"):
        frozen(type("Secret", (), {"__repr__": lambda _: "redacted"}))
