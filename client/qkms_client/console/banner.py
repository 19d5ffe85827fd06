"""The top of every page: the verdict on the cluster, then its findings."""

from dataclasses import replace

from nicegui import ui

from qkms.findings import Severity, name_link_alarm
from qkms_client.console.live import follow
from qkms_client.console.monitor import Monitor
from qkms_client.console.view import View, name_pair, to_pair
from qkms_client.types import AlarmSeverity
from qkms_client.verdict.findings import Finding, build_finding
from qkms_client.verdict.judge import Level, Verdict

SHOWN = 4
"""Findings that are always visible."""
_TONES = {
    None: "bad",
    Severity.HINT: "off",
    Severity.WARNING: "warn",
    Severity.ALARM: "bad",
    Severity.CRITICAL: "bad",
}
_WITHOUT_FINDINGS = ("0.1.", "0.2.", "0.3.")


def list_findings(view: View, verdict: Verdict | None) -> list[Finding]:
    """Those of the verdict, and the link alarms of nodes that report no findings. The most severe first."""
    findings = list(verdict.findings if verdict else ())
    older = {node for node, status in view.responding.items() if status.version.startswith(_WITHOUT_FINDINGS)}
    for link, alarm in view.alarms:
        if link.node_id in older:
            code = name_link_alarm(alarm.kind.name, alarm.severity >= AlarmSeverity.MAJOR)
            findings.append(build_finding(code, f"on link {name_pair(to_pair(link))}, {alarm.cause}"))
    return sorted(findings, key=lambda finding: -finding.severity)


def add_banner(monitor: Monitor) -> None:
    """Adds the banner to the current page."""
    expanded = [False]

    def read_headline() -> tuple[str, str, bool]:
        verdict = monitor.verdict
        if verdict is None:
            return "off", f"Waiting for {', '.join(monitor.asked)}…", False
        verdict = replace(verdict, findings=tuple(list_findings(monitor, verdict)))
        if verdict.level is Level.OK and (verdict.severity or 0) > Severity.HINT:
            verdict = replace(verdict, level=Level.WARNING)
        tone = "good" if verdict.level is Level.OK else _TONES[verdict.severity]
        return tone, verdict.headline, monitor.writes_stopped

    def draw_headline(headline: tuple[str, str, bool]) -> None:
        tone, text, is_stale = headline
        with ui.element("div").classes(f"qk-verdict qk-{tone}"):
            ui.label(text).classes("text-weight-bold").props('role="status"')
            if is_stale:
                ui.label("Pages show what the remaining nodes know, which may be out of date.")

    def toggle() -> None:
        expanded[0] = not expanded[0]

    def draw_alarms(state: tuple[list[Finding], bool]) -> None:
        alarms, shows_all = state
        with ui.element("ul").classes("qk-alarms").props('aria-label="alarms and warnings"'):
            for alarm in alarms if shows_all else alarms[:SHOWN]:
                with ui.element("li").classes("" if shows_all else "qk-short"):
                    ui.label(alarm.severity.name.lower()).classes(f"qk-severity qk-{_TONES[alarm.severity]}")
                    ui.label(f"{alarm.message.removesuffix('.')}. ")
                    ui.label(alarm.advice).classes("opacity-70")
        if alarms:
            hidden = len(alarms) - SHOWN
            label = "Show less" if shows_all else f"Show all {len(alarms)}" if hidden > 0 else "Show in full"
            ui.button(label, on_click=toggle).props("flat dense no-caps size=12px")

    with ui.column().classes("w-full gap-1").props('role="region" aria-label="verdict"'):
        follow(read_headline, draw_headline)
        alarms = follow(lambda: (list_findings(monitor, monitor.verdict), expanded[0]), draw_alarms)
        alarms.classes(replace="qk-findings")
