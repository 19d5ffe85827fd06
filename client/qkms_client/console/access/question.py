"""The form that asks who may do what, as `qkms policy explain` does, and its answer."""

from dataclasses import asdict, dataclass

from nicegui import ui

from qkms_client.console.frame.address import get_address
from qkms_client.console.frame.layout import caption, listing, notice, problem
from qkms_client.console.frame.live import Live, set_stale
from qkms_client.console.polling.monitor import Monitor
from qkms_client.types.access import Explanation, Permissions

_ANY = "*"
_DEFAULT_ACTION = "crypto.encrypt"


@dataclass(frozen=True)
class _Question:
    principal: str
    action: str
    key: str
    context: str

    @property
    def context_keys(self) -> list[str]:
        return [name.strip() for name in self.context.split(",") if name.strip()]

    def describe(self, meant: str) -> str:
        """Repeats the question, with the principal that a short name stands for."""
        key = f" on {self.key}" if self.key else " without a key"
        context = f", with {', '.join(self.context_keys)} in the context" if self.context_keys else ""
        return f"{meant or self.principal}, {self.action}{key}{context}"


_Answer = tuple[_Question, Explanation | Permissions] | None


def add_question(monitor: Monitor) -> None:
    """Adds the form. Its answer follows the cluster's rules, and turns grey when the form is edited."""
    address = get_address()
    with ui.row().classes("items-center w-full gap-2"):
        fields = (
            ui.input("Principal", value=address.get("principal"), placeholder="payments").style("flex-grow: 3"),
            ui.input("Action", value=address.get("action", _DEFAULT_ACTION)),
            ui.input("Key", value=address.get("key")),
            ui.input("Names in the context", value=address.get("context")),
        )
        button = ui.button("Explain").props("no-caps")
    caption(f"Give {_ANY} as the principal, action or key to list all that fit. An empty principal means {_ANY}.")

    def read_form() -> _Question:
        principal, *others = ((field.value or "").strip() for field in fields)
        return _Question(principal or _ANY, *others)

    asked = read_form() if address.get("principal") else None

    def mark() -> None:
        is_edited = asked is not None and asked != read_form()
        edited.set_visibility(is_edited)
        set_stale(area, is_edited)

    def submit() -> None:
        nonlocal asked
        asked = read_form()
        address.update(asdict(asked))
        answer.reload()
        mark()

    async def fetch() -> _Answer:
        return None if (question := asked) is None else (question, await _ask(monitor, question))

    edited = ui.label("This answers the previous question. Press Enter to ask the new one.")
    with ui.column().classes("w-full gap-2").props('role="region" aria-label="answer"') as area:
        answer = Live(monitor, fetch, _draw, lambda: asked)
    for field in fields:
        field.props("outlined dense").classes("qk-field").on("keydown.enter", submit).on_value_change(mark)
    button.on_click(submit)
    mark()


def list_permissions(found: Permissions) -> None:
    """Adds a table of who may do what."""
    rows = [
        (each.principal, "allow" if each.allow else "deny", each.actions, each.keys, each.rule, each.conditions)
        for each in found.permissions
    ]
    columns = ("principal", "effect", "actions", "keys", "rule", "conditions")
    listing(columns, rows, "No rule allows or denies this.", is_bad=lambda row: row[1] == "deny", place="who")
    caption(
        f"A deny wins over every allow. The rules named configuration are in the node.toml of {found.node_id}."
    )


async def _ask(monitor: Monitor, question: _Question) -> Explanation | Permissions:
    client = monitor.client
    principal, action, key = parts = question.principal, question.action, question.key or None
    if _ANY not in parts:
        names = question.context_keys
        return await client.explain_policy(
            principal, action, key, context_keys=names, consistency=monitor.consistency
        )
    if question.context_keys:
        raise ValueError(f"Give {_ANY} without names in the context: the list shows each condition.")
    wanted = (None if each == _ANY else each for each in parts)
    return await client.list_permissions(*wanted, consistency=monitor.consistency)


def _draw(answer: _Answer) -> None:
    if answer is None:
        return
    question, found = answer
    repeated = question.describe(found.principal)
    if found.namesakes:
        others = ", ".join(found.namesakes)
        problem(f"This is about the common name {question.principal}. Give the whole name to ask about {others}.")
    if isinstance(found, Permissions):
        notice(
            "off",
            f"Permissions: {found.principal or question.principal}, {question.action} on {question.key or _ANY}",
        )
        list_permissions(found)
        return
    reasons = [f"{found.reason} ({found.rule})" if found.rule else found.reason]
    if found.rate_limited_by:
        reasons.append(f"It is subject to the rate limit of one of: {', '.join(found.rate_limited_by)}")
    notice("good" if found.allowed else "bad", f"{'Allowed' if found.allowed else 'Denied'}: {repeated}", *reasons)
    rows = [
        (rule.rule, "allow" if rule.allow else "deny", "matches" if rule.matches else rule.mismatch)
        for rule in found.considered
    ]
    listing(("rule", "effect", "this call"), rows, "No rule names this principal.")
