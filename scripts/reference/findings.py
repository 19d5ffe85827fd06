"""findings.md: the catalogue of findings."""

from collections.abc import Iterator

from scripts.reference.markdown import code, table

from qkms.findings import ANY_ALERT, CATALOGUE, NO_ALERT, Kind, Severity

INTRODUCTION = """\
`qkms status` and the console report these. The codes are stable. The metric `qkms_finding` has those that a node
lists by itself. Others, such as `no-quorum` and `no-backup`, have alerts on other metrics.
[Monitoring](../operate/monitoring.md) explains the verdict, and how to ignore a finding. Hints have no alert, nor
have findings that only a client can see."""
_MEANINGS = {
    Severity.CRITICAL: "Keys or writes are affected now. These cannot be ignored.",
    Severity.ALARM: "Act now, although keys are served and writes work.",
    Severity.WARNING: "Act today.",
    Severity.HINT: "Nobody has to act, and the verdict stays OK.",
}


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# Findings"
    yield INTRODUCTION
    for severity, meaning in _MEANINGS.items():
        yield f"## {severity.name.capitalize()}"
        yield meaning
        kinds = (kind for kind in CATALOGUE.values() if kind.severity is severity)
        yield table(("Code", "Meaning", "What to do", "Alert"), [_describe(kind) for kind in kinds])


def _describe(kind: Kind) -> tuple[str, str, str, str]:
    alert = kind.alert
    if alert == ANY_ALERT:
        alert = NO_ALERT if kind.severity is Severity.HINT else f"Qkms{kind.severity.name.capitalize()}"
    remedy = f"[{kind.remedy}](../{kind.page})"
    meaning = " ".join(f"{each[0].upper()}{each[1:]}." for each in (kind.title, kind.consequence) if each)
    return code(kind.code), meaning, remedy, alert if alert == NO_ALERT else code(alert)
