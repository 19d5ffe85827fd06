"""The top of every page: the verdict on the cluster, then its alarms and warnings."""

from dataclasses import dataclass

from nicegui import ui

from qkms_client.console.live import follow
from qkms_client.console.monitor import Monitor
from qkms_client.console.view import View, name_pair, to_pair
from qkms_client.types import AlarmSeverity
from qkms_client.verdict.judge import Level, Verdict

SHOWN = 4
"""Alarms that are always visible."""
_TONES = {Level.OK: "good", Level.WARNING: "warn", Level.CRITICAL: "bad", Level.UNKNOWN: "bad"}


@dataclass(frozen=True)
class Alarm:
    """A finding of the verdict, or an alarm of a link."""

    severity: AlarmSeverity
    text: str
    advice: str = ""


def list_alarms(view: View, verdict: Verdict | None) -> list[Alarm]:
    """The most severe first."""
    alarms = [
        Alarm(AlarmSeverity.CRITICAL if each.critical else AlarmSeverity.WARNING, each.message, each.advice)
        for each in (verdict.findings if verdict else ())
    ]
    for link, alarm in view.alarms:
        notes = [f"Since {alarm.raise_time.astimezone():%Y-%m-%d %H:%M:%S}"] if alarm.raise_time else []
        notes += [] if view.is_current(link) else [f"Last report of {link.node_id}, which does not respond"]
        alarms.append(Alarm(alarm.severity, f"link {name_pair(to_pair(link))}: {alarm.cause}", ". ".join(notes)))
    return sorted(alarms, key=lambda alarm: -alarm.severity)


def add_banner(monitor: Monitor) -> None:
    """Adds the banner to the current page."""
    expanded = [False]

    def read_headline() -> tuple[str, str, bool]:
        verdict, count = monitor.verdict, len(monitor.alarms)
        if verdict is None:
            return "off", f"Waiting for {', '.join(monitor.asked)}…", False
        level = Level.WARNING if verdict.level is Level.OK and count else verdict.level
        links = f"; {count} link {'alarm' if count == 1 else 'alarms'}" if count else ""
        return _TONES[level], f"{level.name}: {verdict.summary}{links}", monitor.writes_stopped

    def draw_headline(headline: tuple[str, str, bool]) -> None:
        tone, text, is_stale = headline
        with ui.element("div").classes(f"qk-verdict qk-{tone}"):
            ui.label(text).classes("text-weight-bold").props('role="status"')
            if is_stale:
                ui.label("Pages show what the remaining nodes know, which may be out of date.")

    def toggle() -> None:
        expanded[0] = not expanded[0]

    def draw_alarms(state: tuple[list[Alarm], bool]) -> None:
        alarms, shows_all = state
        with ui.element("ul").classes("qk-alarms").props('aria-label="alarms and warnings"'):
            for alarm in alarms if shows_all else alarms[:SHOWN]:
                with ui.element("li").classes("" if shows_all else "qk-short"):
                    tone = "bad" if alarm.severity >= AlarmSeverity.MAJOR else "warn"
                    ui.label(alarm.severity.name.lower()).classes(f"qk-severity qk-{tone}")
                    ui.label(f"{alarm.text}. ")
                    ui.label(alarm.advice).classes("opacity-70")
        if alarms:
            hidden = len(alarms) - SHOWN
            label = "Show less" if shows_all else f"Show all {len(alarms)}" if hidden > 0 else "Show in full"
            ui.button(label, on_click=toggle).props("flat dense no-caps size=12px")

    with ui.column().classes("w-full gap-1").props('role="region" aria-label="verdict"'):
        follow(read_headline, draw_headline)
        alarms = follow(lambda: (list_alarms(monitor, monitor.verdict), expanded[0]), draw_alarms)
        alarms.classes(replace="qk-findings")
