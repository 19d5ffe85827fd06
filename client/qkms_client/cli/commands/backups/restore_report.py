"""Shows the report of a restore."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime

from qkms.cli.times import format_for_stdout
from qkms.durations import describe_duration
from qkms.plurals import count_of
from qkms_client.cli.printing.output import print_lines, warn
from qkms_client.types.restore import LaterRecord, RestoreDifference, RestoreFinding, RestoreReport
from qkms_client.types.roots import RestoreResult

_ORDER = ("keys", "policies", "roles", "tenants", "issuers", "grants", "tokens", "revocations")
_STATES = ("PRE_ACTIVATION", "ACTIVE", "DEACTIVATED", "SUSPENDED", "COMPROMISED", "DESTROY_SCHEDULED", "DESTROYED")


def show_outcome(
    outcome: RestoreReport | RestoreResult, shown: RestoreReport | None = None, *, is_quiet: bool = False
) -> None:
    """Prints a verdict and the report, or only its warnings if it `is_quiet`.

    If the operator has just been `shown` the same restore's report, this repeats only what is left to do.
    """
    report = outcome if isinstance(outcome, RestoreReport) else outcome.report
    if isinstance(outcome, RestoreResult):
        keys = count_of(outcome.key_count, "key")
        verdict = f"{keys} restored through {outcome.node_id}; see qkms status for the root"
    elif outcome.refusal:
        verdict = f"dry run: this cluster would refuse the restore: {outcome.refusal_code}: {outcome.refusal}"
    else:
        verdict = "dry run: this cluster would accept the restore; nothing has changed"
    if not is_quiet:
        print_lines(verdict, *((_describe_tasks if shown else describe_report)(report) if report else ()))
    for warning in report.warnings if report else ():
        if shown is None or warning not in shown.warnings:
            warn(warning)


def describe_report(report: RestoreReport) -> Iterator[str]:
    """Yields the lines of a report, without its warnings and its refusal."""
    age = describe_duration(int(report.age.total_seconds()))
    made = _format_time(report.backup_time)
    audit = report.audit
    segments = report.segments
    merged = _format_time(segments.end_time) if segments else made
    end = _format_time(audit.end_time) if audit else merged
    fields = {
        "backup": f"{age} old; cluster {report.cluster_id} at revision {report.revision}, {made}",
        "segments": f"{count_of(segments.frames, 'frame')}, up to revision {segments.revision}, {merged}"
        if segments
        else "none",
        "audit log": f"{count_of(audit.records, 'later record')}, up to {end}, head {audit.head.hex()[:12]}"
        if audit
        else "none",
        "comes back": _format_counts(report.restored, _ORDER),
        "key versions": _format_counts(report.versions, _STATES) or "none",
        "recovery set": report.recovery_set_id or "none",
        "unknown": f"every change after {end}",
        "not restored": ", ".join(report.never_restored),
    }
    if report.until:
        fields = {"back to": f"just before {_format_time(report.until)}"} | fields
    yield from (f"{name + ':':14}{text}" for name, text in fields.items())
    weaker = [each for each in report.differences if each.may_weaken]
    others = [each for each in report.differences if not each.may_weaken]
    yield from _describe_differences(
        "Differences from the backup's cluster that may weaken its protection", weaker
    )
    yield from _describe_differences("Other differences from the backup's cluster", others)
    rotations = [
        RestoreFinding(name, "rotated, because its primary version was replaced or withdrawn later", None)
        for name in report.rotations
    ]
    yield from _describe_findings("Applied with the restore", [*report.applied, *sorted(rotations, key=str)])
    yield from _describe_findings("Lost", report.lost)
    yield from _describe_tasks(report)
    kept, undone = ([each for each in report.later if each.kept is is_kept] for is_kept in (True, False))
    yield from _describe_records("Later records that stay in effect, unless --skip-record names them", kept)
    yield from _describe_records("Later records that are undone", undone)
    if report.later_counts:
        yield from ("", f"Other later records, all undone: {_format_counts(report.later_counts, ())}")


def _describe_tasks(report: RestoreReport) -> Iterator[str]:
    if report.later_versions:
        yield from ("", "Later versions, which come back suspended (qkms keys enable KEY VERSION enables one):")
    yield from (f"  {name}" for name in report.later_versions)
    yield from _describe_findings("To do by hand", report.unapplied)


def _describe_differences(heading: str, differences: Sequence[RestoreDifference]) -> Iterator[str]:
    if differences:
        yield from ("", f"{heading}:")
    for each in differences:
        yield f"  {each.name} ({', '.join(each.nodes)}):" if each.nodes else f"  {each.name}:"
        yield from (f"    {change}" for change in each.changes)
        if each.delete:
            yield f"    Remove from node.toml: {', '.join(each.delete)}"
        if each.toml:
            yield "    Set in node.toml, in place of the present values:"
            yield from (f"      {line}" for line in each.toml.split("\n") if line)
        if each.commands:
            yield "    To undo this, run after the restore:"
            yield from (f"      {command}" for command in each.commands)


def _describe_records(heading: str, records: Sequence[LaterRecord]) -> Iterator[str]:
    if records:
        yield from ("", f"{heading}:")
    for each in records:
        what = " ".join(filter(None, (each.method, each.resource, "by", each.principal)))
        when = format_for_stdout(each.time) if each.time else "-"
        yield f"  {when}  record {each.number}: {what}{each.note and '; '}{each.note}"


def _describe_findings(heading: str, findings: Sequence[RestoreFinding]) -> Iterator[str]:
    if findings:
        yield from ("", f"{heading}:")
    width = len(format_for_stdout(datetime.now(UTC)))
    for each in findings:
        when = format_for_stdout(each.time) if each.time else "now"
        yield f"  {when:{width}}  {each.name}: {each.text}"


def _format_counts(counts: Mapping[str, int], order: Sequence[str]) -> str:
    names = [*(name for name in order if name in counts), *sorted(counts.keys() - set(order))]
    return ", ".join(f"{name} {counts[name]}" for name in names)


def _format_time(time: datetime | None) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC") if time else "an unknown time"
