"""Lets the like items of a batch share the steps of a use case that do not depend on their data (`api.runs`)."""

from collections.abc import Callable
from functools import wraps
from typing import TypeVar, TypeVarTuple

from qkms_node.audit.trail import Unlike, trail

T = TypeVar("T")
Question = TypeVarTuple("Question")


def shared(step: Callable[[*Question], T]) -> Callable[[*Question], T]:
    """Declares a step whose result and decisions follow from its arguments and the ledger.

    The first item of a run takes it. The others get its result if they take the same steps with equal arguments,
    and raise Unlike otherwise.
    """

    @wraps(step)
    def take(*question: *Question) -> T:
        call = trail.get()
        if call is None or (steps := call.shared_steps) is None:
            return step(*question)
        if not call.is_followed:
            call.shared_steps = None  # a step within this one is not shared, nor is a call that fails here
            answer = step(*question)
            call.shared_steps = (*steps, (step, question, answer))
            return answer
        if call.repeated_steps < len(steps):
            taken, asked, answer = steps[call.repeated_steps]
            if taken is step and asked == question:
                call.repeated_steps += 1
                return answer
        raise Unlike

    return take
