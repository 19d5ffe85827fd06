"""The top of every page: the verdict on the cluster, then its findings."""

from dataclasses import replace

from nicegui import ui

from qkms.findings import Severity
from qkms_client.console.frame.live import follow
from qkms_client.console.polling.monitor import Monitor
from qkms_client.verdict.findings import Finding
from qkms_client.verdict.judge import Level

SHOWN = 4
"""Findings that are always visible."""
_TONES = {
    None: "bad",
    Severity.HINT: "off",
    Severity.WARNING: "warn",
    Severity.ALARM: "bad",
    Severity.CRITICAL: "bad",
}


def add_banner(monitor: Monitor) -> None:
    """Adds the banner to the current page."""
    expanded = [False]

    def read_headline() -> tuple[str, str, bool]:
        verdict = monitor.verdict
        if verdict is None:
            return "off", f"Waiting for {', '.join(monitor.asked)}…", False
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

    def list_findings() -> list[Finding]:
        return sorted(monitor.verdict.findings if monitor.verdict else (), key=lambda finding: -finding.severity)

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
        alarms = follow(lambda: (list_findings(), expanded[0]), draw_alarms)
        alarms.classes(replace="qk-findings")
