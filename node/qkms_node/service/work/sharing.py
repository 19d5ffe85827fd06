"""Lets the like items of a batch share the steps of a use case that do not depend on their data (`api.runs`)."""

from collections.abc import Callable, Hashable, Iterable
from functools import wraps
from typing import Any, NoReturn, TypeVar, TypeVarTuple

from qkms_node.audit.trail import Trail, trail

T = TypeVar("T")
Question = TypeVarTuple("Question")


class Unlike(Exception):
    """An item needs something that no leader did."""


class Step:
    """A node in the tree of the steps that leaders have taken. `leader`: one for which it was the last."""

    __slots__ = ("answer", "leader", "next")

    def __init__(self, answer: Any = None) -> None:
        self.answer = answer
        self.leader: Any = None
        self.next: dict[Hashable, Step] = {}

    def add(self, steps: Iterable[tuple[Hashable, Any]]) -> "Step":
        """Adds a path of questions with their answers, and returns its end."""
        step = self
        for question, answer in steps:
            step = step.next.setdefault(question, Step(answer))
        return step


class Follower(Trail):
    """The trail of an item that has no call of its own. It can only take the steps of a leader."""

    step: Step
    shared_steps = ()

    def stand_alone(self) -> NoReturn:
        raise Unlike


def shared(step: Callable[[*Question], T]) -> Callable[[*Question], T]:
    """Declares a step whose result and decisions follow from its hashable arguments and the ledger.

    A call takes it. A follower gets the result of a leader that has taken the same steps with equal arguments, and
    raises Unlike otherwise.
    """

    @wraps(step)
    def take(*question: *Question) -> T:
        call = trail.get()
        if isinstance(call, Follower):
            if (taken := call.step.next.get((step, question))) is None:
                raise Unlike
            call.step = taken
            return taken.answer  # type: ignore[no-any-return]
        if call is None or (steps := call.shared_steps) is None:
            return step(*question)
        call.shared_steps = None  # a step within this one is not shared, nor is a call that fails here
        answer = step(*question)
        call.shared_steps = (*steps, ((step, question), answer))
        return answer

    return take
