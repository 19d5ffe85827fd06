"""Merges what the nodes report about expiring certificates and tokens into one finding for each principal. Pure.

The nodes' texts differ, because each adds its own callers to the quiet clients, which all nodes know, and counts
the time left by its own clock.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace

from qkms_client.types import NodeFinding

EXPIRIES = ("client-certificate-expiring", "token-expiring")
_TIME_LEFT = r" (?:has expired|expires in \d+ \w+),"


def split_by_principal(findings: Iterable[NodeFinding]) -> Iterator[NodeFinding]:
    """Yields the findings. One of a node before 0.11.0, which names several principals, is split up."""
    for finding in findings:
        if finding.code not in EXPIRIES or finding.subject:
            yield finding
            continue
        parts, more = _split(finding.message)
        for part in parts:
            owner = re.match(rf"certificate \w+ of (.+){_TIME_LEFT}", part)
            yield replace(finding, message=part, subject=owner[1] if owner else "")
        if more:
            yield replace(finding, message=f"{more} more certificates end later")


def join_expiries(principal: str, messages: list[str]) -> str:
    """Names each of a principal's credentials once, the first to expire first.

    Without a principal, the messages count those that no finding names, and the highest count is returned.
    """
    if not principal:
        return max(messages, key=lambda message: [int(each) for each in re.findall(r"\d{1,9}", message)])
    named: dict[str, str] = {}
    total = 0
    for message in messages:
        parts, more = _split(message)
        named |= {re.sub(_TIME_LEFT, "", part): part for part in parts}
        total = max(total, len(parts) + more)
    rest = f"; at least {total - len(named)} more will expire later" if total > len(named) else ""
    return "; ".join(sorted(named.values(), key=lambda part: part.rpartition(", at ")[2])) + rest


def _split(message: str) -> tuple[list[str], int]:
    """Returns the text of each credential that a message names, and the number of the others."""
    listed, *more = re.split(r"; (\d{1,9}) more end later$", message)
    return re.split(r"(?<= UTC); ", listed), int(more[0]) if more else 0
