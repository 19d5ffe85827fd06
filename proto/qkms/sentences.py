"""Messages that know their own sentences, so that no reader has to split them. Pure.

Logs, errors and released clients get a message as one string:

    the CA of node-1 expires; give the node a new intermediate CA

`qkms status` shows the same clauses as sentences, with the consequence from the catalogue after the first:

    the CA of node-1 expires. When a CA expires, all certificates under it stop working. Give the node a new ...
"""

from collections.abc import Iterable
from typing import Self


class Text(str):
    """A message, with the statement of what is wrong and the details that follow it.

    The clauses have no full stop. A detail must not begin with a name, because it gets a capital letter.
    msgspec encodes no subclass of `str`, so convert a text before it enters a command, a note or a file.
    """

    __slots__ = ("details", "statement")
    statement: str
    details: tuple[str, ...]

    def __new__(cls, statement: str, *details: str, message: str = "") -> Self:
        """Leaves out empty details. The string is `message`, or else the clauses with semicolons between them."""
        details = tuple(filter(None, details))
        text = super().__new__(cls, message or "; ".join((statement, *details)))
        text.statement = statement
        text.details = details
        return text


def list_clauses(text: str) -> tuple[str, ...]:
    """Returns the statement and the details. A plain string is one statement."""
    return (text.statement, *text.details) if isinstance(text, Text) else (text,)


def add_cause(statement: str, cause: str, *details: str) -> Text:
    """Returns the message "statement: cause". Another layer's error is quoted if it has several clauses."""
    message = "; ".join(filter(None, (f"{statement}: {cause}", *details)))
    if isinstance(cause, Text):
        return Text(statement, *list_clauses(cause), *details, message=message)
    if ": " in cause or "; " in cause:
        return Text(statement, f'the cause is "{cause}"', *details, message=message)
    return Text(f"{statement}: {cause}", *details)


def add_prefix(prefix: str, text: str) -> Text:
    """Puts words before the statement of a text."""
    statement, *details = list_clauses(text)
    return Text(prefix + statement, *details, message=prefix + text)


def add_setting(setting: str, problem: str) -> Text:
    """Returns the message "setting: problem". The setting may follow its record: "roles/ops: principals"."""
    record, _, field = setting.rpartition(": ")
    place = f"{field} of {record}" if record else field
    statement, *details = list_clauses(problem)
    statement = f"{place} {statement}" if statement.startswith("is ") else f"in {place}, {statement}"
    return Text(statement, *details, message=f"{setting}: {problem}")


def capitalize(clause: str) -> str:
    """Gives an ordinary first word a capital letter, but not a path, a setting or an id."""
    return clause[0].upper() + clause[1:] if clause.partition(" ")[0].rstrip(",").isalpha() else clause


def join_sentences(sentences: Iterable[str]) -> str:
    """Ends each sentence with a full stop, and leaves out the empty ones."""
    return " ".join(each if each.endswith((".", "?")) else f"{each}." for each in sentences if each)
