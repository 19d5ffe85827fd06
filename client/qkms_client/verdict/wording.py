"""Turns what the nodes report into sentences. Pure.

A node cannot always send the text that a person should read. Released clients parse some of its forms, such as a
leading `link a - b: `. Other texts quote an error to which each layer has added its context, and which the ledger
may have stored. For example, a node sends

    the next root epoch waits for site b: node-2: KME kme-a: the link is down; keys resume when it is up

and the operator reads

    the next root epoch waits for site b. The current root stays in use meanwhile. For node-2, at KME kme-a, the
    link is down. Keys resume when it is up.
"""

import re
from collections.abc import Collection, Iterable
from itertools import takewhile

from qkms.findings import RECORDING_RISK, STILL_CLASSICAL, join_with_and

_SETTING = r"[a-z_]+\.[\w.\[\]-]+"
_VERB = r"(?=(?:is|has|returned) )"
_REWORDINGS = {
    r"^(link \S+ - \S+), (standby KME \S+): ": r"at the \2 of \1, ",
    r"^(link \S+ - \S+): ": r"on \1, ",
    r"^((?:policies|roles|tenants)/\S+): (\S+): is ": r"\2 of \1 is ",
    r"^((?:policies|roles|tenants)/\S+): (\S+): ": r"in \2 of \1, ",
    rf"^({_SETTING}): is ": r"\1 is ",
    rf"^({_SETTING}): ": r"in \1, ",
    rf"(KME \S+|(?<!\S)/\S+): {_VERB}": r"\1 ",
    rf": {_VERB}": "; it ",
    r": ((?:/|https?://)\S+): (.+?)(?=[;.] |$)": r'; the error at \1 is "\2"',
    r"[:;] (site \S+ would stop serving keys): ": r"; if the new root were activated now, \1; ",
    r"\bat (\S+), (KME \S+): ": r"at \2 of \1, ",
    r"(?<=[:;,] )(KME \S+): ": r"at \1, ",
    r"; run: (qkms .*)$": r"; run `\1`",
    r" a new one: (qkms .*)$": r" a new one with `\1`",
    r"^(KMIP objects without a creator): ": r"the number of \1 is ",
}
"""The shorthand of the nodes' texts, such as a label for where something is wrong, and what replaces it."""
_QUOTATION_OR_BREAK = re.compile(r"""`[^`]*`|"[^"]*"|(?<!\w)'[^']*'|\([^()]*\)|(?P<mark>[:;]|(?<!\.)\.) """)
_PROGRAMS = ("qkms", "kubectl", "sudo")


def write_sentences(text: str, consequence: str, nodes: Collection[str] = ()) -> str:
    """Returns the text as sentences, with the consequence after what is wrong and its chain of causes.

    Args:
        nodes: The ids of the nodes that the text may name. They keep their case at the start of a sentence.
    """
    for node in map(re.escape, nodes):
        text = re.sub(rf"[:;] {node}: (?=at {node}, )", "; ", text)
        text = re.sub(rf"[:;] ({node}): ", r"; for \1, ", text)
    for shorthand, words in _REWORDINGS.items():
        text = re.sub(shorthand, words, text)
    breaks = _find_breaks(text)
    starts = [0, *(each.end() for each in breaks)]
    ends = [*(each.start() for each in breaks), len(text)]
    first, *details = (text[start:end] for start, end in zip(starts, ends, strict=True))
    sentences = [first, *(_capitalize(each, nodes) for each in details)]
    causes = list(takewhile(lambda each: each["mark"] == ":", breaks))
    sentences.insert(1 + len(causes), consequence)
    return join_sentences(sentences)


def join_sentences(sentences: Iterable[str]) -> str:
    """Ends each sentence with a full stop, and leaves out the empty ones."""
    return " ".join(each if each.endswith((".", "?")) else f"{each}." for each in sentences if each)


def _find_breaks(text: str) -> list[re.Match[str]]:
    """Finds where sentences end: at full stops, semicolons and colons outside quotation marks and parentheses.

    The last colon stays, because an error's innermost cause, such as "connection refused", is rarely a sentence.
    """
    breaks = [each for each in _QUOTATION_OR_BREAK.finditer(text) if each["mark"]]
    if colons := [each for each in breaks if each["mark"] == ":"]:
        breaks.remove(colons[-1])
    return breaks


def _capitalize(clause: str, nodes: Collection[str]) -> str:
    """Capitalizes an ordinary first word, but not a path, a setting or a name."""
    word = clause.partition(" ")[0].rstrip(",:")
    is_ordinary = word.isalpha() and word.islower() and word not in (*nodes, *_PROGRAMS)
    return clause[0].upper() + clause[1:] if is_ordinary else clause


def describe_classical_parts(messages: Iterable[str]) -> str:
    """Names each part once that any node lists in its hint `still-classical`."""
    parts = [part for each in messages for part in each.removeprefix(f"{STILL_CLASSICAL}: ").split("; ")]
    names = dict.fromkeys(part.removesuffix(RECORDING_RISK) for part in parts)
    text = f"only classical cryptography protects {join_with_and(names)}"
    if any(part.endswith(RECORDING_RISK) for part in parts):
        text += ". A recording of the connection to such a KME would then reveal its QKD keys"
    return text


def join_causes(subject: str, reports: Iterable[tuple[str, str]]) -> str:
    """Joins the messages about one subject, which are given as (node, message).

    Both ends of a link may raise several alarms for one fault. Each node's statements appear once, and the nodes
    are named only if they disagree.
    """
    prefix = f"{subject}: "
    clauses: dict[str, list[str]] = {}
    for node, message in reports:
        clauses.setdefault(node, []).extend(message.removeprefix(prefix).split("; "))
    reporters: dict[str, list[str]] = {}
    for node, own in clauses.items():
        reporters.setdefault("; ".join(dict.fromkeys(own)), []).append(node)
    causes = [f"at {join_with_and(nodes)}, {cause}" for cause, nodes in reporters.items()]
    text = "; ".join(causes if len(reporters) > 1 else reporters)
    return prefix + text if subject.startswith("link ") else text
