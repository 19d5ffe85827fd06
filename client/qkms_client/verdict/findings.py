"""A finding of the verdict, and those that a node reports. `qkms.findings` has the catalogue. Pure."""

import re
from dataclasses import dataclass

from qkms.findings import CATALOGUE, UNNAMED, Severity
from qkms.sentences import capitalize, join_sentences, list_clauses
from qkms_client.types import NodeFinding, NodeStatus
from qkms_client.verdict.members import MAY_NOT_VOTE

CRITICAL = tuple(code for code, kind in CATALOGUE.items() if kind.severity is Severity.CRITICAL)
"""Names of findings that cannot be ignored."""
WARNINGS = tuple(code for code in CATALOGUE if code not in CRITICAL)

_OF_OLDER_NODES = {
    "root-below-policy": r"^root epoch \d+ (.*below policy|passed without QKD)",
    "certificate-expiring": r"^the certificate ",
    "ca-expiring": r"^the CA of \S+ expires",
    "cannot-sign": r"^\S+ cannot sign: ",
    "certificate-revoked": r"^(the CA of )?certificate .* was revoked on ",
    "may-not-vote": MAY_NOT_VOTE,
    "clock": r"^(this node's clock|the ledger's time|no majority of the voters' clocks) ",
    "disk-space": r"^this node's data disk has only ",
    "ledger-filling": r"^the ledger holds ",
    "upgrade-pending": r"^cluster version \d+ stays",
    "access-pattern": r"^access\.|^(policies|roles|tenants)/|patterns match nothing",
    "shared-objects": r"^KMIP objects are open to ",
    "objects-without-creator": r"^KMIP objects without a creator",
    "root-policy": r"^root\.policy: ",
}
"""Nodes before 0.4.0 report only texts. The first pattern that matches names one."""


@dataclass(frozen=True)
class Finding:
    """Something that an operator should know.

    Attributes:
        name: Its code.
        message: What is wrong, and what follows from that.
        subjects: The nodes or the setting concerned.
        principal: The owner of the credential, if the finding is about one that expires.
    """

    name: str
    message: str
    advice: str
    subjects: tuple[str, ...]
    severity: Severity
    principal: str = ""

    @property
    def critical(self) -> bool:
        """Whether keys or writes are affected now."""
        return self.severity is Severity.CRITICAL

    @property
    def title(self) -> str:
        """A few words for its kind."""
        return CATALOGUE[self.name].title if self.name in CATALOGUE else self.name


def build_finding(code: str, message: str, advice: str = "", subjects: tuple[str, ...] = ()) -> Finding:
    """Takes the severity and the consequence from the catalogue, and the advice unless a better one is given."""
    kind = CATALOGUE[code]
    statement, *details = list_clauses(message)
    message = join_sentences((statement, kind.consequence, *map(capitalize, details)))
    return Finding(code, message, advice or kind.advice, subjects, kind.severity)


def list_reported(status: NodeStatus) -> tuple[NodeFinding, ...]:
    """The findings of a node of any release, with the failures of its audit log and backups."""
    findings = status.findings or tuple(
        NodeFinding(name_warning(text), Severity.WARNING, text) for text in status.warnings
    )
    texts = {
        "audit-failing": status.audit and f"the audit log has a fault: {status.audit}",
        "backup-failing": status.backup.failure if status.backup else "",
    }
    derived = (NodeFinding(code, CATALOGUE[code].severity, text) for code, text in texts.items() if text)
    return *findings, *(status.failures or derived)


def adopt(reported: NodeFinding, nodes: tuple[str, ...]) -> Finding:
    """The finding for what these nodes report, also with a code of a later release.

    No node alone decides that the cluster is down, so none of these is critical.
    """
    severity = Severity(min(max(reported.severity, Severity.HINT), Severity.ALARM))
    kind = CATALOGUE.get(reported.code)
    consequence = kind.consequence if kind else ""
    statement = f"{reported.place}, {reported.statement}" if reported.place else reported.statement
    message = join_sentences((statement, consequence, *reported.details))
    advice = kind.advice if kind else ""
    principal = reported.subject if is_per_principal(reported.code) else ""
    return Finding(reported.code, f"{', '.join(nodes)}: {message}", advice, nodes, severity, principal)


def is_per_principal(code: str) -> bool:
    """Whether nodes report one finding of this code for each principal."""
    return code in CATALOGUE and CATALOGUE[code].is_per_principal


def name_warning(text: str) -> str:
    """Returns the name of a warning of a node before 0.4.0."""
    return next((name for name, pattern in _OF_OLDER_NODES.items() if re.search(pattern, text)), UNNAMED)
