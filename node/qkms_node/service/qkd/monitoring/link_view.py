"""State of one link: samples, figures, alarms, and which of its keys are suspect. Pure.

When the QBER exceeds `max_qber`, or rises too far above the baseline of the link, or its configured source fails,
the link supplies no keys until the alarm clears. Keys distilled between the last normal sample and the clearing
stay suspect for good: somebody may have measured the pulses of their blocks.

A link that is down supplies the keys from before. One that it distils meanwhile, without a QBER, is suspect.

While the node is stopped or hung, or gets no QBER from its KME, it measures nothing. A key from such a gap is not
suspect, but its QBER is unknown, however normal the samples before and after it are.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import groupby
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from qkms_node.ledger.roots.records import AlarmKind, AlarmSeverity
from qkms_node.service.qkd.monitoring.alarms import Alarm, Alarms
from qkms_node.service.qkd.monitoring.baseline import FIRST_SAMPLES, Baseline
from qkms_node.service.qkd.monitoring.figures import CONSUMPTION_S, Figures, figures
from qkms_node.service.qkd.monitoring.findings import Finding, Thresholds, findings
from qkms_node.service.qkd.monitoring.history_file import LinkHistory, Suspicion
from qkms_node.service.qkd.monitoring.peaks import Peak, add_peak, select_peaks
from qkms_node.service.qkd.monitoring.sample import LinkSample
from qkms_qkd.admission import AdmissionRules, admit_link
from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus

RECENT_KEPT = 300
"""Recent samples, all of them, in memory: ten minutes at the default interval of two seconds."""
HISTORY_KEPT = 1_440
HISTORY_STEP_S = 60.0
"""History: one sample per minute for a day, durable."""
SUSPICIONS_KEPT = 64
GAPS_KEPT = 16
GAP_SLACK_S = 5.0
"""A gap is longer than three intervals of polling and this time together, so that a slow response is none."""
USES_KEPT = 10_000

Period = tuple[float, float]
"""A start and an end, in Unix seconds."""

_QBER = (AlarmKind.QBER_HIGH, AlarmKind.QBER_RISE)


class PastAlarm(NamedTuple):
    """An alarm from before the node's own history. `clear_s` None: it is still raised."""

    kind: AlarmKind
    severity: AlarmSeverity
    raise_s: float
    clear_s: float | None = None
    baseline: float | None = None
    suspect_s: float = 0.0
    """When its suspect period began. If that is unknown, every older key is suspect."""


class LinkView:
    """State of the link to `peer` through one of this site's KMEs."""

    def __init__(self, peer: str, thresholds: Thresholds, kept: LinkHistory | None, kme: str = "") -> None:
        self.peer = peer
        self.kme = kme
        self._thresholds = thresholds
        raised = kept.raised if kept is not None else ()
        self._alarms = Alarms(peer, thresholds.alarms.raise_after, thresholds.alarms.clear_after, raised, kme)
        self._baseline = kept.baseline if kept is not None else Baseline()
        self._suspicions = deque(kept.suspicions if kept is not None else (), SUSPICIONS_KEPT)
        # Releases before 0.4.0 took a QBER of 0 for a measurement.
        samples = (replace(each, qber=each.qber or None) for each in (kept.samples if kept is not None else ()))
        self._history = deque(samples, HISTORY_KEPT)
        self._recent: deque[LinkSample] = deque(maxlen=RECENT_KEPT)
        self._used: deque[tuple[float, int]] = deque(maxlen=USES_KEPT)
        self._peaks = list(kept.peaks if kept is not None else ())
        for sample in () if self._peaks else self._history:  # releases before 0.6.0 kept no peaks
            self._add_peak(sample)
        self._gaps = kept.gaps if kept is not None else ()
        measured_s = max((each.time_s for each in self._history if each.qber is not None), default=None)
        self._watched_s = (kept.watched_s if kept is not None else None) or measured_s
        self._has_restarted = kept is not None
        self._last_normal_s = self._watched_s
        self._down_since_s: float | None = None
        self.figures = Figures()
        self.drawn = 0
        self.collected = 0
        self.discarded: Counter[str] = Counter()

    @property
    def baseline(self) -> float | None:
        """The QBER from which a rise is measured; None: not known yet."""
        fixed = self._thresholds.alarms.qber_baseline
        return fixed if fixed is not None else self._baseline.known

    @property
    def raised(self) -> list[Alarm]:
        """Raised alarms, most severe first."""
        return sorted(self._alarms.raised.values(), key=lambda alarm: (-alarm.severity, alarm.kind))

    @property
    def refusal(self) -> Alarm | None:
        """The alarm that forbids using keys of this link; None: keys may be used."""
        return next((alarm for alarm in self.raised if self._refuses(alarm)), None)

    @property
    def suspect_since_s(self) -> float | None:
        """The start of the ongoing suspect period, if there is one."""
        return next((each.since_s for each in self._suspicions if each.until_s is None), None)

    @property
    def is_down(self) -> bool:
        """Whether the link was down when its state was last reported."""
        return self._down_since_s is not None

    @property
    def gaps(self) -> tuple[Period, ...]:
        """The periods in which this node did not measure the QBER. The last one may still go on."""
        start_s = self._find_gap_start(self._recent[-1].time_s) if self._recent else None
        return self._gaps if start_s is None else (*self._gaps, (start_s, inf))

    @cached_property
    def highest_qber(self) -> float | None:
        """The QBER that a key of unknown age may have had."""
        return self.worst_qber(-inf, inf)

    @cached_property
    def peaks(self) -> tuple[Peak, ...]:
        """All peaks of the link. Each may have lasted until the next sample, so the last has no end."""
        ended = (replace(peak, end_s=peak.end_s + self._thresholds.poll_s) for peak in self._peaks[:-1])
        return (*ended, replace(self._peaks[-1], end_s=inf)) if self._peaks else ()

    @property
    def is_overloaded(self) -> bool:
        """Whether this node draws keys faster than the link generates them."""
        return AlarmKind.LINK_OVERLOADED in self._alarms.raised

    @property
    def last(self) -> LinkSample | None:
        """The last sample."""
        return self._recent[-1] if self._recent else None

    def record(self, sample: LinkSample) -> list[Alarm]:
        """Records a sample; returns the alarm changes it caused."""
        steps = []
        if self._baseline.count and not self._baseline.qber:  # learned by a release before 0.4.0
            steps = self.reset_baseline("the baseline of 0 was no measurement", sample.time_s)
        if sample.up is not None and sample.up is self.is_down:
            self._down_since_s = None if sample.up else sample.time_s
        self._recent.append(sample)
        if sample.qber is not None or sample.up is False:
            self._note_watched(sample.time_s)
        self._add_peak(sample)
        vars(self).pop("highest_qber", None)
        vars(self).pop("peaks", None)
        if not self._history or sample.time_s - self._history[-1].time_s >= HISTORY_STEP_S:
            self._history.append(replace(sample, detail="", draw_error=""))
        while self._used and self._used[0][0] < sample.time_s - CONSUMPTION_S:
            self._used.popleft()
        self.figures = figures(self._recent, self._used)
        refused = self.refusal is not None
        held = self._alarms.held
        steps += self._alarms.apply(
            findings(sample, self.figures, self.baseline, self._thresholds, held), sample.time_s
        )
        self._suspect(refused, sample.time_s)
        is_normal = sample.qber is not None and not any(kind in self._alarms.raised for kind in _QBER)
        if is_normal and sample.qber is not None and sample.up is not False:
            self._baseline = self._baseline.with_sample(sample.qber, sample.time_s)
        if self.refusal is None and not sample.problem and not sample.qber_lost:
            self._last_normal_s = sample.time_s
        return steps

    def _add_peak(self, sample: LinkSample) -> None:
        if sample.qber is not None or sample.qber_lost:
            add_peak(self._peaks, sample.time_s, _limit(sample.qber or 0.0), is_lost=sample.qber_lost)

    def _note_watched(self, time_s: float) -> None:
        """Records the gap that a sample at this time ends, if any. Beyond the limit, the two oldest gaps merge."""
        if (start_s := self._find_gap_start(time_s)) is not None:
            self._gaps += ((start_s, time_s),)
            if len(self._gaps) > GAPS_KEPT:
                self._gaps = ((self._gaps[0][0], self._gaps[1][1]), *self._gaps[2:])
        self._watched_s = time_s
        self._has_restarted = False

    def _find_gap_start(self, time_s: float) -> float | None:
        """Returns when the QBER was last measured, if that was before a restart, or too long before `time_s`."""
        limit_s = 0.0 if self._has_restarted else self._gap_limit_s
        return self._watched_s if self._watched_s is not None and time_s - self._watched_s > limit_s else None

    @property
    def _gap_limit_s(self) -> float:
        return 3 * self._thresholds.poll_s + GAP_SLACK_S

    def note_longer_history(self, start_s: float) -> None:
        """Records a gap up to this node's first sample, if the other end has measured since `start_s`.

        An older history at the other end suggests that this node was rebuilt. The gap preserves that knowledge, in
        case the other end is rebuilt too.
        """
        is_known = bool(self._gaps) and self._gaps[0][0] <= start_s
        if self._peaks and not is_known and self._peaks[0].start_s - start_s > self._gap_limit_s:
            self._gaps = ((start_s, self._peaks[0].start_s), *self._gaps)

    def reset_baseline(self, cause: str, time_s: float) -> list[Alarm]:
        """Learns the baseline again, and clears the alarm of a rise; returns that change. Suspect keys stay so."""
        self._baseline = Baseline()
        if self._thresholds.alarms.qber_baseline is not None:
            return []
        refused = self.refusal is not None
        steps = self._alarms.clear(AlarmKind.QBER_RISE, cause, time_s)
        self._suspect(refused, time_s)
        return steps

    def inherit(self, past: PastAlarm, time_s: float) -> list[Alarm]:
        """Takes over an alarm and its suspect period; returns the change."""
        if self._refuses(past):
            self._add_suspicion(Suspicion(past.suspect_s, past.clear_s))
        if past.clear_s is not None:
            return []
        # What the node has learned so far may be the eavesdropper's QBER.
        if past.baseline is not None:
            self._baseline = Baseline(past.baseline, FIRST_SAMPLES, time_s)
        elif past.kind is AlarmKind.QBER_RISE:
            self._baseline = Baseline()
        cause = "it was raised before this node was rebuilt or replaced"
        return self._alarms.adopt(Finding(past.kind, past.severity, cause), past.raise_s)

    def _add_suspicion(self, new: Suspicion) -> None:
        """Keeps the periods in order, and joins those that overlap, so that only the last can be ongoing."""
        joined: list[Suspicion] = []
        for each in sorted([*self._suspicions, new], key=lambda each: each.since_s):
            if joined and (each.since_s <= (joined[-1].until_s or inf) or len(joined) == SUSPICIONS_KEPT):
                last = joined.pop()
                each = Suspicion(last.since_s, last.until_s and each.until_s and max(last.until_s, each.until_s))
            joined.append(each)
        self._suspicions = deque(joined, SUSPICIONS_KEPT)

    def use(self, time_s: float, bits: int, *, drawn: bool) -> None:
        """Records a key taken from the store, as master (`drawn`) or as slave."""
        self._used.append((time_s, bits))
        self.drawn += drawn
        self.collected += not drawn

    def is_suspect(self, earliest_s: float, latest_s: float) -> bool:
        """Whether a key that was distilled between these times is suspect."""
        if self._down_since_s is not None and earliest_s > self._down_since_s and self._recent[-1].qber is None:
            return True
        return any(
            s.since_s <= latest_s and (s.until_s is None or earliest_s <= s.until_s) for s in self._suspicions
        )

    def worst_qber(self, earliest_s: float, latest_s: float) -> float | None:
        """The highest QBER a key distilled between these times may have had; None: it is unknown.

        Takes the samples from the last one before `earliest_s` to the first one after `latest_s`. Where the
        history has been thinned out, the peaks of that time count too. A lost QBER among them makes the result
        unknown; for a key of unknown age, which has all samples, only a current or a long loss does. For a key of
        known age, a gap in the samples makes it unknown too.
        """
        if earliest_s > -inf and overlaps((earliest_s, latest_s), self.gaps):
            return None
        reported = [sample for sample in self.samples() if sample.qber is not None or sample.qber_lost]
        first = max((n for n, sample in enumerate(reported) if sample.time_s <= earliest_s), default=0)
        last = min((n for n, sample in enumerate(reported) if sample.time_s >= latest_s), default=len(reported))
        window = reported[first : last + 1]
        if _has_loss(window, HISTORY_STEP_S if earliest_s == -inf else 0.0):
            return None
        peaks = self._select_peaks(earliest_s, latest_s)
        if earliest_s > -inf and any(peak.is_lost for peak in peaks):
            return None
        qbers = [_limit(sample.qber) for sample in window if sample.qber is not None]
        return max([*qbers, *(peak.qber for peak in peaks if peak.qber)], default=None)

    def _select_peaks(self, earliest_s: float, latest_s: float) -> list[Peak]:
        """Returns the peaks between these times, unless every sample since then is still in memory.

        For a key of unknown age, they go back only as far as the samples do.
        """
        if self._recent and earliest_s >= self._recent[0].time_s:
            return []
        if earliest_s == -inf and self._history:
            earliest_s = self._history[0].time_s
        return select_peaks(self._peaks, earliest_s - self._thresholds.poll_s, latest_s)

    def samples(self) -> Iterator[LinkSample]:
        """Samples, oldest first: one per minute for the older history, then every recent one."""
        recent_s = self._recent[0].time_s if self._recent else float("inf")
        yield from (sample for sample in self._history if sample.time_s < recent_s)
        yield from self._recent

    def kept(self) -> LinkHistory:
        """The history to store for a restart."""
        raised = list(self._alarms.raised.values())
        suspicions = list(self._suspicions)
        samples = list(self._history)
        peaks = tuple(self._peaks)
        return LinkHistory(self._baseline, raised, suspicions, samples, self._watched_s, self._gaps, peaks)

    def _refuses(self, alarm: Alarm | PastAlarm) -> bool:
        if alarm.kind is AlarmKind.QBER_HIGH:
            return alarm.severity is AlarmSeverity.CRITICAL
        alarms = self._thresholds.alarms
        effects = {AlarmKind.QBER_RISE: alarms.on_qber_rise, AlarmKind.TELEMETRY_LOST: alarms.on_telemetry_loss}
        return effects.get(alarm.kind) == "refuse" and alarm.severity >= AlarmSeverity.MAJOR

    def _suspect(self, refused: bool, time_s: float) -> None:
        if self.refusal is not None and not refused:
            since_s = self._last_normal_s if self._last_normal_s is not None else time_s - HISTORY_STEP_S
            self._suspicions.append(Suspicion(since_s))
        elif self.refusal is None and refused and self._suspicions:
            self._suspicions[-1] = Suspicion(self._suspicions[-1].since_s, time_s)


def overlaps(period: Period, others: Iterable[Period]) -> bool:
    """Whether a period overlaps any of the others."""
    return any(start_s < period[1] and period[0] < end_s for start_s, end_s in others)


def _limit(qber: float) -> float:
    """A value outside 0 to 1, NaN included, counts as the worst possible QBER."""
    return qber if 0 <= qber <= 1 else 1.0


def _has_loss(samples: Sequence[LinkSample], minimum_s: float) -> bool:
    """Whether the QBER was lost in the last sample, or for at least `minimum_s`."""
    losses = [list(run) for is_lost, run in groupby(samples, lambda sample: sample.qber_lost) if is_lost]
    return any(run[-1] is samples[-1] or run[-1].time_s - run[0].time_s >= minimum_s for run in losses)


def refusal(
    rules: AdmissionRules, alarm: Alarm | None, min_store: int, peer: str, status: LinkStatus
) -> LinkError | None:
    """The reason to refuse, or None. `alarm`: forbids using the link; `min_store`: keys reserved for others."""
    try:
        admit_link(rules, status)
    except LinkError as error:
        return error
    if alarm is not None and alarm.kind is AlarmKind.TELEMETRY_LOST:
        why = f"alarm TELEMETRY_LOST is raised for the link to {peer}; its keys are refused until the alarm clears"
        return LinkError(status.source_kme, "QBER_UNKNOWN", why)
    if alarm is not None:
        return LinkError(
            status.source_kme,
            "QBER_TOO_HIGH",
            f"alarm {alarm.kind.name} is raised for the link to {peer}: {alarm.cause}; "
            "its keys are refused until the alarm clears; look for an eavesdropper, then check the fibre"
            + "; if it has changed for good, run qkms links reset-baseline"
            * (alarm.kind is AlarmKind.QBER_RISE),
        )
    # A KME that reports no count may have keys; prefetched keys are already here.
    stored = status.stored_key_count
    if stored is None or stored > min_store or status.prefetched or (status.untried and not min_store):
        return None
    why = f"has {stored} keys for {peer} in store, and {min_store} are reserved for others"
    empty = LinkError(status.source_kme, "STORE_EXHAUSTED", why if stored else f"has no key for {peer} in store")
    return blame_down_link(empty, status)


def blame_down_link(error: LinkError, status: LinkStatus) -> LinkError:
    """Turns a KME's failure to deliver a key into LINK_DOWN if the link is down, which is what to repair."""
    if error.code.startswith(("KEY_", "QBER_")) or status.up is not False:
        return error
    stock = "is used up" if error.code == "STORE_EXHAUSTED" else "is not delivered"
    why = f"the link to {status.peer_sae} is down, and its stock {stock}: {error.message}"
    return LinkError(error.kme, "LINK_DOWN", why)
