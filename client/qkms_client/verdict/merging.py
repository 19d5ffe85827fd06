"""Merges what several nodes report about one subject into one finding. Pure."""

from collections.abc import Sequence
from dataclasses import replace

from qkms.findings import describe_classical_parts, join_with_and
from qkms.sentences import capitalize
from qkms_client.types import NodeFinding

Reports = Sequence[tuple[str, NodeFinding]]
"""The findings about one subject, each with the node that reports it."""


def merge(reports: Reports) -> NodeFinding:
    """Returns a finding that states each fact once."""
    findings = [each for _, each in reports]
    first = next((each for each in findings if each.place), findings[0])
    if first.subject and all(each.parts for each in findings):
        sentences = _join_parts(findings)
    elif first.unnamed and not first.subject:  # each node counts the principals that it has not named
        return max(findings, key=lambda each: each.unnamed)
    else:
        sentences = _join_nodes(reports)
    # A later statement needs a capital letter, unless it begins with its subject, such as a node's id.
    details = (
        each if first.subject and each.startswith(first.subject) else capitalize(each) for each in sentences[1:]
    )
    return replace(first, statement=sentences[0], details=tuple(details))


def _join_parts(findings: Sequence[NodeFinding]) -> list[str]:
    """Each node has its own callers and KMEs, and counts the time that is left by its own clock."""
    parts = {part.name: part for each in findings for part in each.parts}
    if findings[0].code == "still-classical":
        details = dict.fromkeys(detail for each in findings for detail in each.details)
        return [describe_classical_parts(parts), *details]
    ordered = sorted(parts.values(), key=lambda part: part.end_time.timestamp() if part.end_time else 0)
    more = max(len(each.parts) + each.unnamed for each in findings) - len(parts)
    return [part.statement for part in ordered] + [f"at least {more} more will expire later"] * (more > 0)


def _join_nodes(reports: Reports) -> list[str]:
    """Both ends of a link may raise several alarms for one fault. The nodes are named only if they disagree."""
    own: dict[str, list[str]] = {}
    for node, each in reports:
        own.setdefault(node, []).extend((each.statement, *each.details))
    reporters: dict[tuple[str, ...], list[str]] = {}
    for node, sentences in own.items():
        reporters.setdefault(tuple(dict.fromkeys(sentences)), []).append(node)
    if len(reporters) == 1:
        return list(*reporters)
    return [
        sentence
        for (first, *rest), nodes in reporters.items()
        for sentence in (f"at {join_with_and(nodes)}, {first}", *rest)
    ]
