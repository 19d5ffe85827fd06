"""actions.md: the actions of access rules, and the operations that need each."""

from collections.abc import Iterator
from typing import get_args, get_type_hints

from scripts.reference import rpc
from scripts.reference.markdown import code, link, table

from qkms.access_patterns import (
    ACTIONS,
    ALLOWED_BY_DEFAULT,
    CONTEXT_ACTIONS,
    KEY_ACTIONS,
    PAIR_ACTIONS,
    PART_OF,
    PARTNER_ACTIONS,
)
from qkms_node.access.policy import FILTERED
from qkms_node.api.catalog import Api

INTRODUCTION = """\
An [access rule](../operate/access.md) allows or denies actions, by name or by a pattern such as `crypto.*`. The
rule's `keys` must match the action's resource: a key id, `partners/ID`, or `saePairs/MASTER/SLAVE` for a pair
of SAEs. An action without a resource needs a rule whose `keys` are `*`. `qkms policy actions` prints the same
list.

Calls through Vault's API, XKS and KMIP need the action of the gRPC method that does the same."""


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# Actions"
    yield INTRODUCTION
    for area in sorted({action.partition(".")[0] for action in ACTIONS}):
        yield f"## {area}"
        rows = [_describe(action) for action in sorted(ACTIONS) if action.startswith(f"{area}.")]
        yield table(("Action", "Resource", "Needed by", "Notes"), rows)


def _describe(action: str) -> tuple[str, str, str, str]:
    resources = {"key": KEY_ACTIONS, "SAE pair": PAIR_ACTIONS, "partner": PARTNER_ACTIONS}
    resource = next((name for name, actions in resources.items() if action in actions), "none")
    methods = [m.descriptor.name for m in rpc.list_methods() if code(action) in m.properties["Action"]]
    users = [link(name, "rpc.md") for name in methods] or [code(name) for name in _list_operations(action)]
    notes = {
        "has an encryption context": CONTEXT_ACTIONS,
        "allowed unless denied, except for clients of another CA": ALLOWED_BY_DEFAULT,
        "shows only the keys that the rules cover": FILTERED,
        f"every allow or deny of {code(PART_OF.get(action, ''))} covers it; no other wildcard does": PART_OF,
    }
    return code(action), resource, ", ".join(users), "; ".join(n for n, each in notes.items() if action in each)


def _list_operations(action: str) -> list[str]:
    """Returns the names, as in audit records, of the operations whose handlers declare an action."""
    kinds = [kind for hint in get_type_hints(Api).values() for kind in get_args(hint) or [hint]]
    groups = [object.__new__(kind) for kind in kinds if hasattr(kind, "list_operations")]
    return sorted({each.name for group in groups for each in group.list_operations() if action in each.actions})
