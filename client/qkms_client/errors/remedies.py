"""Finds the remedy that a message names. Pure.

One error code can have many causes, and only the place that raises it knows which. Such a place ends its message
with an instruction, which then replaces the general advice of the code. Nodes of every release write so.
"""

import re

_VERBS = (
    "activate|add|ask|await|begin|check|choose|correct|create|declare|delete|disable|enable|export|give|import|"
    "index|install|issue|keep|let|lift|list|load|locate|make|move|name|pass|promote|read|recover|remove|renew|"
    "replace|restore|retry|revoke|rotate|run|see|set|stage|start|stop|unseal|update|upgrade|use|validate|wait|write"
)
# After a colon there is often a statement, in which "list" or "set" is a noun.
_INSTRUCTION = re.compile(
    rf"(?:; (?:{_VERBS})|: (?:add|enable|give|let|make|remove|rotate|use|write)) (?!(?:of|is|has|was)\b)"
)


def find_remedy(message: str) -> str:
    """Returns the end of a message from its first instruction on; empty if it has none."""
    found = _INSTRUCTION.search(message)
    return message[found.start() + 2 :] if found else ""
