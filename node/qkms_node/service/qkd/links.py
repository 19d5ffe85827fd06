"""This node's QKD links, one to each peer in a linked site.

Polls the KME for the status of every link each `poll_s`, keeps the last status or error, and passes samples to the
monitor (`monitoring`). Applies the admission rules to every key that is drawn or collected. Refuses to draw while
a QBER alarm forbids it. A link may have several KMEs, each monitored separately, and may hold prefetched keys.
Scarce keys go to the root first (`root_reserve`).
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, replace
from typing import Any

import structlog

from qkms_node.ledger.roots.records import LinkEnds
from qkms_node.service.qkd.drawing import KEY_BITS, draw_admitted, draw_many
from qkms_node.service.qkd.link_policy import AdmittedKey, EndQber, LinkPolicy, LinkTerms, combine_qbers
from qkms_node.service.qkd.monitoring.figures import measure_drain
from qkms_node.service.qkd.monitoring.link_view import LinkView, blame_down_link
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.errors import LinkError
from qkms_qkd.http.tls import TlsFilesError
from qkms_qkd.link import Link, LinkStatus
from qkms_qkd.links.factory import UnopenedLink
from qkms_qkd.links.failover import FailoverLink
from qkms_qkd.prefetch.store import PrefetchError, PrefetchStore

log = structlog.get_logger(__name__)

# Number of key_IDs drawn here that are remembered, to detect a KME that delivers one again.
REMEMBERED = 4_096

# Delay before a replaced link is closed, so that its last requests can finish.
RETIRE_S = 10.0


@dataclass(frozen=True)
class LastStatus:
    """Last status or error of a link, and when it was received (Unix seconds)."""

    status: LinkStatus | None
    error: str
    time_s: float


@dataclass(frozen=True)
class Stock:
    """The keys that a link which is down can spare, and for how long; None if the demand is not known yet."""

    keys: int
    lasts_s: float | None


class Links:
    """The links from this node, by peer node id.

    `make` opens a link, given this node's SAE id and the peer's; without it the set of links is fixed.
    `stamp` changes when the certificate used by the links has been renewed. `prefetched`: stores prefetched keys;
    closed together with the links. `kme_id`: the preferred KME, or the only one.

    Other parts set `on_change`, `is_root_due`, and `get_far_qbers`, which gives a peer's `list_qbers`.
    """

    def __init__(
        self,
        kme_id: str,
        links: Mapping[str, Link],
        rules: AdmissionRules,
        poll_s: float,
        make: Callable[[str, str, LinkPolicy], Link] | None = None,
        stamp: Callable[[], object] = lambda: None,
        monitor: LinkMonitor | None = None,
        prefetched: PrefetchStore | None = None,
    ) -> None:
        self.kme_id = kme_id
        self.prefetched = prefetched
        self._links = dict(links)
        self._rules = rules
        self._poll_s = poll_s
        self._make = make
        self._stamp = stamp
        self._opened_with: dict[str, tuple[object, ...]] = {}
        self._unopened: dict[str, str] = {}
        self._relayed: set[str] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._retired: list[Link] = []
        self._drawn_ids: deque[str] = deque(maxlen=REMEMBERED)
        self.monitor = monitor if monitor is not None else LinkMonitor.plain(rules.max_qber)
        self._policies = {peer: self._build_policy(peer, LinkTerms()) for peer in links}
        self.last_statuses: dict[str, LastStatus] = {}
        self.on_change: Callable[[], None] = lambda: None
        self.is_root_due: Callable[[], bool] = lambda: False
        self.get_far_qbers: Callable[[str], Mapping[str, EndQber]] = lambda _: {}

    @classmethod
    def none(cls) -> "Links":
        """The links of a node without QKD."""
        return cls("none", {}, AdmissionRules(), poll_s=3600)

    def follow(self, local_sae: str, peer_saes: Mapping[str, str], terms: Mapping[str, LinkTerms] = {}) -> None:
        """Opens and closes links to match these peers (node id -> SAE id), using the current certificate."""
        if self._make is None:
            return
        for peer in [p for p in self._links if p not in peer_saes]:
            self._retire(peer, self._links.pop(peer))
            self._opened_with.pop(peer, None)
            self.last_statuses.pop(peer, None)
            self.monitor.suspend(peer, time.time())
        for peer, sae in peer_saes.items():
            agreed = terms.get(peer, LinkTerms())
            wanted = (local_sae, sae, self._stamp(), agreed.declared)
            if self._opened_with.get(peer) == wanted:
                self._policies[peer].update(agreed)
            else:
                policy = self._build_policy(peer, agreed)
                try:
                    fresh = self._make(local_sae, sae, policy)
                except TlsFilesError as error:
                    self._leave_unopened(peer, sae, str(error), policy)
                    continue
                if peer in self._links:
                    if agreed.declared not in (None, self._policies[peer].terms.declared):
                        self.last_statuses.pop(peer, None)  # it may be that of another KME
                    self._retire(peer, self._links[peer])
                if agreed.declared is not None:
                    self.monitor.forget(peer, time.time(), kept_kmes=agreed.declared)
                self._links[peer] = fresh
                self._policies[peer] = policy
                self._opened_with[peer] = wanted
                self._unopened.pop(peer, None)
                self._spawn(self._sample(peer, fresh))

    def _build_policy(self, peer: str, terms: LinkTerms) -> LinkPolicy:
        def is_root_due() -> bool:
            return self.is_root_due()

        return LinkPolicy(peer, self._rules, self.monitor, self.kme_id, terms, is_root_due)

    def _leave_unopened(self, peer: str, sae: str, why: str, policy: LinkPolicy) -> None:
        """Keeps the existing link if the TLS files are unusable; without one, adds a link that reports why."""
        if self._unopened.get(peer) != why:
            log.warning("link.certificate_unusable", peer=peer, error=why)
        self._unopened[peer] = why
        if peer not in self._links:
            self._links[peer] = UnopenedLink(self.kme_id, sae, why)
            self._policies[peer] = policy

    def _retire(self, peer: str, link: Link) -> None:
        """Closes a link after its pending requests have had time to finish."""
        self._policies.pop(peer).retire()

        self._retired.append(link)

        async def close() -> None:
            await asyncio.sleep(RETIRE_S)
            await link.close()
            self._retired.remove(link)

        self._spawn(close())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    @property
    def peers(self) -> frozenset[str]:
        """Node ids to which there is a link."""
        return frozenset(self._links)

    def responds(self, peer: str) -> bool:
        """Whether the last request for the link's status succeeded."""
        seen = self.last_statuses.get(peer)
        return seen is not None and seen.status is not None

    def usable(self, peer: str) -> bool:
        """Whether the last status allows keys to be drawn."""
        seen = self.last_statuses.get(peer)
        return seen is not None and seen.status is not None and self._find_hindrance(peer, seen.status) is None

    def is_exhausted(self, peer: str) -> bool:
        """Whether the only problem in the last status is that too few keys are in store."""
        seen = self.last_statuses.get(peer)
        why = self._find_hindrance(peer, seen.status) if seen is not None and seen.status is not None else None
        return why is not None and why.code == "STORE_EXHAUSTED"

    def is_down(self, peer: str) -> bool:
        """Whether the last status reports the link as down."""
        seen = self.last_statuses.get(peer)
        return seen is not None and seen.status is not None and seen.status.up is False

    def refuses(self, peer: str) -> bool:
        """Whether alarms or `allow_shared_kme` forbid the keys of every KME of a link for a root."""
        if not (kmes := self.list_answers(peer)):
            return False
        policy = self._policies[peer]
        shared = () if policy.terms.allow_shared_kme else self.list_shared_kmes(peer)
        return all(kme in shared or policy.view(kme).refusal is not None for kme in kmes)

    def list_shared_kmes(self, peer: str) -> list[str]:
        """The KMEs of a declared link that are also those of the peer."""
        policy = self._policies.get(peer)
        answers = self.list_answers(peer)
        is_declared = policy is not None and policy.terms.declared is not None
        return [kme for kme, status in answers.items() if policy and is_declared and policy.is_shared(status)]

    def list_qbers(self, peer: str) -> dict[str, EndQber]:
        """The QBER at this end, by the id that each KME gives itself."""
        return {
            status.source_kme: EndQber(status.measured_qber, self._policies[peer].view(kme).highest_qber)
            for kme, status in self.list_answers(peer).items()
        }

    def is_relayed(self, peer: str) -> bool:
        """Whether the next key is likely to pass a relay: all declared links have some, or the last key did."""
        declared = self._policies[peer].terms.declared if peer in self._policies else None
        return peer in self._relayed or bool(declared and all(declared.values()))

    def problem(self, peer: str) -> str:
        """Why a link is not usable, as a message; empty when it is usable."""
        if peer not in self._links:
            return f"there is no QKD link to {peer}"
        seen = self.last_statuses.get(peer)
        if seen is None:
            return f"KME {self.kme_id} has not answered yet about the link to {peer}"
        if seen.status is None:
            return seen.error
        why = self._find_hindrance(peer, seen.status)
        return str(why) if why is not None else ""

    def view(self, peer: str) -> LinkView:
        """The monitor's view of the link to `peer`, for the serving KME if there are several."""
        seen = self.last_statuses.get(peer)
        kme = seen.status.kme if seen is not None and seen.status is not None else ""
        return self._policies[peer].view(kme) if peer in self._policies else self.monitor.view(peer, kme)

    def list_answers(self, peer: str) -> dict[str, LinkStatus]:
        """The last status from each KME of a link that gave one, by the KME's configured name."""
        seen = self.last_statuses.get(peer)
        if seen is None or seen.status is None or peer not in self._policies:
            return {}
        found = {kme.kme_id: kme.status for kme in seen.status.kmes} or {self._policies[peer].kme_id: seen.status}
        return {kme: status for kme, status in found.items() if status is not None and status.failure is None}

    def _find_hindrance(self, peer: str, status: LinkStatus) -> LinkError | None:
        """Why no key for a root can be expected. Failed draws do not forbid another one."""
        policy = self._policies.get(peer)
        why = self._refusal(peer, status)
        if why or status.prefetched or status.draw_failure is None or (policy and policy.get_kept_key()):
            return why
        return blame_down_link(status.draw_failure, status)

    def _refusal(self, peer: str, status: LinkStatus, for_root: bool = True) -> LinkError | None:
        """Why no key may be drawn: from the serving KME, or from any of them when none serves."""
        policy = self._policies.get(peer)
        if policy is None:
            return LinkError("-", "LINK_DOWN", f"this node has no QKD link to {peer}")
        if for_root and policy.get_kept_key():
            status = replace(status, prefetched=1)
        why = (for_root and policy.check_quantum(status)) or policy.check_draw(status.kme, status)
        others = [kme.problem for kme in status.kmes if kme.kme_id != status.kme]
        return why and LinkError(why.kme, why.code, "; and ".join((why.message, *filter(None, others))))

    def describe_kmes(self, peer: str) -> str:
        """Names the KMEs at both ends of a link, as last seen, for messages that must not blame one of them."""
        seen = self.last_statuses.get(peer)
        status = seen.status if seen is not None else None
        return f"KMEs {status.source_kme} and {status.target_kme}" if status is not None else f"KME {self.kme_id}"

    async def draw(
        self,
        peer: str,
        used: Callable[[str], bool] = lambda _: False,
        *,
        for_root: bool = True,
        can_wait: bool = False,
    ) -> AdmittedKey:
        """A fresh key shared with `peer`, as master. Raises LinkError.

        Refuses a key_ID that was drawn here recently, whatever it was used for: if a KME delivered a key twice,
        link traffic and a root epoch could share it. `used` reports further key_IDs known to the caller. Discards
        keys that are too old or suspect, and the keys drawn with them. A key that is not `for_root` only adds to
        TLS and decides no grade, so it need not have crossed a QKD link. One that `can_wait` is refused while
        the root has a claim on it.
        """
        link, policy = self._link(peer)
        status = self._get_prefetched_status(peer) or await self._fetch(peer, link)
        if why := self._refusal(peer, status, for_root) or (can_wait and policy.check_reserve(status)):
            raise why
        if for_root and (kept := policy.get_kept_key()):
            policy.reserve.keep(None)
            return kept

        def is_used(key_id: str) -> bool:
            return key_id in self._drawn_ids or used(key_id)

        try:
            key = await draw_admitted(link, policy, status, is_used, for_root=for_root)
        except LinkError as error:
            if error.code == "STORE_EXHAUSTED":
                policy.reserve.note_empty()
            raise blame_down_link(error, status) from error.__cause__
        self._drawn_ids.append(key.key_id)
        self._relayed = self._relayed | {peer} if key.relays else self._relayed - {peer}
        # Another KME may have taken over since the status.
        told = next((k.status for k in status.kmes if k.kme_id == key.kme), None) or status
        if for_root and (why := policy.check_quantum(told)):
            raise why
        ends = LinkEnds(told.source_kme, told.target_kme, key.ends.declared_relays)
        far = self._find_far_qber(peer, told.target_kme)
        return key._replace(ends=ends, qber=combine_qbers(key.qber, told, far))

    async def draw_spare(
        self, peer: str, number: int, used: Callable[[str], bool], peers: int
    ) -> list[AdmittedKey]:
        """QKD keys for encryptors, as master: only those that the cluster itself can spare. Raises LinkError.

        `peers` is the number of nodes for which as many keys are drawn at once, perhaps from the same store.
        """
        link, policy = self._link(peer)
        status = self._get_prefetched_status(peer)
        if status is None or status.prefetched < number:
            status = await self._fetch(peer, link)
        if why := self._refuse_spare(peer, status, number, peers):
            raise why
        policy.reserve.promised += number
        try:
            keys = await draw_many(link, policy, status, lambda one: one in self._drawn_ids or used(one), number)
        except LinkError as error:
            if error.code == "STORE_EXHAUSTED":
                policy.reserve.note_empty()
            raise blame_down_link(error, status) from error.__cause__
        finally:
            policy.reserve.promised -= number
        self._drawn_ids.extend(key.key_id for key in keys)
        if (seen := self.last_statuses.get(peer)) and seen.status and seen.status.prefetched:
            left = replace(seen.status, prefetched=max(0, seen.status.prefetched - number))
            self.last_statuses[peer] = replace(seen, status=left)
        for kme in status.kmes:  # another KME may have taken over since the status
            if (
                kme.status
                and any(key.kme == kme.kme_id for key in keys)
                and (why := policy.check_quantum(kme.status))
            ):
                raise why
        return keys

    def explain_no_spare(self, peer: str, peers: int) -> str:
        """Why `draw_spare` would fail by the last status; empty if it would not."""
        seen = self.last_statuses.get(peer)
        if seen is None or seen.status is None:
            return self.problem(peer)
        return str(self._refuse_spare(peer, seen.status, 1, peers) or "")

    def estimate_stock(self, peer: str) -> Stock | None:
        """Returns what is left for encryptors; None unless the link is down and still supplies them."""
        seen = self.last_statuses.get(peer)
        if seen is None or seen.status is None or seen.status.up is not False or self.explain_no_spare(peer, 1):
            return None
        keys = self._policies[peer].reserve.count_spare(seen.status) or 0
        per_second = measure_drain(list(self.view(peer).samples()))
        return Stock(keys, keys / per_second if per_second else None)

    def _refuse_spare(self, peer: str, status: LinkStatus, number: int, peers: int) -> LinkError | None:
        if why := self._refusal(peer, status, for_root=False) or self._policies[peer].check_quantum(status):
            return why
        if self.monitor.awaits_ledger:
            return LinkError(status.source_kme, "QBER_UNKNOWN", "this node has not read its earlier alarms yet")
        spare = self._policies[peer].reserve.count_spare(status)
        if status.up is False and (spare or 0) < number * peers:
            why_not = f"the link to {peer} is down, and the rest of its stored keys is left for the root"
            return LinkError(status.source_kme, "LINK_DOWN", why_not)
        if spare is not None and spare < number:
            why_not = f"can spare {spare} keys for {peer}, not {number}; its last ones are left for the cluster"
            return LinkError(status.source_kme, "STORE_EXHAUSTED", why_not)
        return None

    def keep(self, peer: str, key: AdmittedKey) -> None:
        """Takes back a key that was drawn for a root and has protected nothing. The next such draw returns it."""
        if peer in self._policies:
            self._policies[peer].reserve.keep(key)

    def wipe_kept(self) -> None:
        """Drops the keys that are kept for a root, which wipes them."""
        for policy in self._policies.values():
            policy.reserve.keep(None)

    def _find_far_qber(self, peer: str, kme: str) -> EndQber | None:
        """The QBER at the peer's `kme`. With one KME at each end, their names do not matter."""
        far = self.get_far_qbers(peer)
        return next(iter(far.values())) if len(far) == len(self.list_answers(peer)) == 1 else far.get(kme)

    def _get_prefetched_status(self, peer: str) -> LinkStatus | None:
        """The last status, if it is recent and prefetched keys are available: these need no KME."""
        seen = self.last_statuses.get(peer)
        if seen is None or seen.status is None or not seen.status.prefetched:
            return None
        return seen.status if 0 <= time.time() - seen.time_s <= 2 * self._poll_s else None

    async def collect(self, peer: str, key_id: str, *, for_root: bool = True) -> AdmittedKey:
        """Collects the key that `peer` drew as master, by its key_ID. Raises LinkError."""
        link, policy = self._link(peer)
        if any(policy.view(kme).is_down for kme in self.list_answers(peer)):
            await self._sample(peer, link)  # a new key is suspect unless the link has come up
        asked_s = time.time()
        [key] = await link.collect([key_id], KEY_BITS)
        policy.record_use(key, drawn=False)
        return policy.admitted(key, asked_s, lambda _: False, for_root=for_root)

    async def delivers_again(self, peer: str, kme: str, key_id: str) -> bool:
        """Whether `kme` still delivers a key that was collected from it. Raises LinkError if that is unknown."""
        link, _ = self._link(peer)
        try:
            await link.collect([key_id], KEY_BITS)
        except LinkError as error:
            # Devices refuse a spent key with any status, even 401 or 500. That counts if the KME works otherwise.
            await self._sample(peer, link)
            if error.code == "KME_UNREACHABLE" or kme not in self.list_answers(peer):
                raise
            return False
        return True

    async def poll(self) -> None:
        """Polls the status of every link once."""
        await asyncio.gather(*(self._sample(peer, link) for peer, link in list(self._links.items())))

    async def watch(self) -> None:
        """Polls every link each `poll_s`, forever."""
        while True:
            await self.poll()
            await asyncio.sleep(self._poll_s)

    async def close(self) -> None:
        """Closes every link."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(link.close() for link in (*self._links.values(), *self._retired)))
        if self.prefetched is not None:
            try:
                await self.prefetched.close()
            except PrefetchError as error:
                log.warning("prefetch.not_closed", error=str(error))
        self.monitor.save(time.time())

    def _link(self, peer: str) -> tuple[Link, LinkPolicy]:
        link = self._links.get(peer)
        if link is None:
            raise LinkError("-", "LINK_DOWN", f"this node has no QKD link to {peer}")
        return link, self._policies[peer]

    async def _sample(self, peer: str, link: Link) -> None:
        try:
            await self._fetch(peer, link)
        except LinkError as error:
            known = self.last_statuses.get(peer)
            if known is None or known.error != str(error):
                log.warning("link.failed", peer=peer, code=error.code, error=str(error))
            self._keep(peer, link, LastStatus(None, str(error), time.time()))
            self._note(peer, link, error)

    async def _fetch(self, peer: str, link: Link) -> LinkStatus:
        status = await link.status()
        known = self.last_statuses.get(peer)
        if known is not None and known.status is None:
            log.info("link.recovered", peer=peer)
        self._keep(peer, link, LastStatus(status, "", time.time()))
        self._note(peer, link, status)
        return status

    def _keep(self, peer: str, link: Link, seen: LastStatus) -> None:
        """Keeps a status unless its link was replaced meanwhile, and reports if the link's condition changed."""
        if self._links.get(peer) is link:
            before = self.responds(peer), self.usable(peer)
            self.last_statuses[peer] = seen
            if before != (self.responds(peer), self.usable(peer)):
                self.on_change()

    def _note(self, peer: str, link: Link, seen: LinkStatus | LinkError) -> None:
        """Passes a sample to the monitor. A link of several KMEs reports its samples itself."""
        if self._links.get(peer) is not link:
            return
        if not isinstance(link, FailoverLink):
            self._policies[peer].record_status("", seen)
            return
        kmes = () if isinstance(seen, LinkError) else seen.kmes
        self.monitor.serve(peer, next((kme.kme_id for kme in kmes if kme.serves), ""))
