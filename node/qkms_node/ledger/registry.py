"""Finds the rule that applies each type of command."""

from collections.abc import Callable
from typing import Any

from qkms_node.ledger.commands import AnyCommand, Outcome
from qkms_node.ledger.state import State

RULES: dict[type[AnyCommand], Callable[[State, Any], Outcome]] = {}


def applies[C: AnyCommand](
    command: type[C],
) -> Callable[[Callable[[State, C], Outcome]], Callable[[State, C], Outcome]]:
    """Marks the function that applies commands of this type."""

    def register(rule: Callable[[State, C], Outcome]) -> Callable[[State, C], Outcome]:
        RULES[command] = rule
        return rule

    return register
