"""The steps of the explorer. A step names its machines by number: `replace:2:4` replaces node-2 with node-4.

A step does not wait for the last one to take effect, so each command behaves as with `--no-wait`. Only `replace`
goes on for a while.
"""

import asyncio
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.episodes.budget import FaultBudget
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_client import QkmsError, ReplacementAction
from qkms_client.errors import OutcomeUnknown

CALL_S = 5.0
OUTAGE_S = 3.0
"""How long a stop or a partition lasts after the last step. It is enough for an election."""
COMMANDS = {"add": 1, "promote": 1, "remove": 1, "replace": 2, "transfer": 1, "rotate": 0}
MISHAPS = {"crash": 1, "stop": 1, "cut": 1, "split": 0, "wipe": 1, "lose": 1}
"""The kinds of steps, each with the number of machines that it names."""


def is_step(text: str, plan: Plan) -> bool:
    """Whether the text is a step, and names only machines of this plan."""
    kind, *numbers = text.split(":")
    has_form = (COMMANDS | MISHAPS).get(kind) == len(numbers)
    return has_form and all(f"node-{number}" in plan.machines for number in numbers)


class Walk:
    """Takes steps in one cluster.

    Attributes:
        lost: The machines that will never return.
        unjoined: The nodes that may have been added, although the operator never got their token.
        replacing: The old and the new node of a replacement that has begun but not finished.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._outage: ExitStack | None = None
        self.lost: set[str] = set()
        self.unjoined: set[str] = set()
        self.replacing: tuple[str, str] | None = None
        self._sites = cluster.plan.topology
        self._had_mishap = False

    def list_steps(self) -> list[str]:
        """Returns the steps that can follow now."""
        steps = [*self._list_commands(), *(() if self._had_mishap else self._list_mishaps())]
        return [step.replace("node-", "") for step in steps]

    def _list_commands(self) -> Iterator[str]:
        cluster = self.cluster
        members = [host.name for host in cluster.members]
        voters = cluster.truth.voters or members
        yield "rotate"
        for name, host in cluster.hosts.items():
            if name not in members:
                yield f"add:{name}"
                continue
            yield f"remove:{name}"
            if name not in voters:
                yield f"promote:{name}"
            elif host in cluster.holders and not host.leads:
                yield f"transfer:{name}"
            if host.process is None and self._may_lose(host):
                yield f"replace:{name}:{name}"
            for spare in self._sites.spares:
                if spare != name and spare not in voters and self._sites.share_site(name, spare):
                    yield f"replace:{name}:{spare}"

    def _list_mishaps(self) -> Iterator[str]:
        cluster = self.cluster
        if self._sites.witnesses:
            yield "split"
        for host in cluster.hosts.values():
            if host.process is None:
                continue
            yield from (f"{kind}:{host.name}" for kind in ("crash", "stop", "cut"))
            if self._may_lose(host):
                yield f"lose:{host.name}"
            if host in cluster.holders and FaultBudget(cluster).may_lose_log(host):
                yield f"wipe:{host.name}"

    def _may_lose(self, host: Host) -> bool:
        """Whether the keys survive this machine at another voter. Otherwise only a backup would help."""
        truth = self.cluster.truth
        voters = [each for each in self.cluster.holders if not truth.members or each.name in truth.voters]
        return any(all(map(each.holds, truth.roots_in_use)) for each in voters if each is not host)

    async def take(self, step: str) -> bool:
        """Returns False if the step is a command that fails, or that runs out of time."""
        kind, *numbers = step.split(":")
        names = [f"node-{number}" for number in numbers]
        self.cluster.runtime.trace("world", step)
        if kind in MISHAPS:
            self._had_mishap = True
            self._suffer(kind, self.cluster.hosts[names[0] if names else "node-1"])
            await asyncio.sleep(0.01)  # the peers of a killed process learn that its connections are closed
            return True
        try:
            await self._type(kind, *names)
        except QkmsError as error:
            self.cluster.runtime.trace("world", "refused", error)
            return False
        return self.replacing is None

    def _suffer(self, kind: str, host: Host) -> None:
        cluster = self.cluster
        match kind:
            case "crash":
                host.kill()
            case "stop":
                self._begin_outage(host.keep_down())
                host.kill()
            case "cut":
                self._begin_outage(cluster.isolate(host.name))
            case "split":
                site = self._sites.site_of[host.name]
                self._begin_outage(cluster.isolate(site, but=self._sites.witnesses))
            case "wipe":
                self._install(host.name)
            case "lose":
                self.lose(host)

    def _begin_outage(self, outage: AbstractContextManager[None]) -> None:
        self._outage = self._outage or ExitStack()
        self._outage.enter_context(outage)

    async def end_outage(self) -> None:
        """Starts a stopped node, or ends a partition, after OUTAGE_S."""
        if self._outage is not None:
            await asyncio.sleep(OUTAGE_S)
            self._outage.close()

    def lose(self, host: Host) -> None:
        """Ends a machine for good."""
        self.lost.add(host.name)
        host.config = None
        host.replace_disk()

    async def _type(self, kind: str, name: str = "", successor: str = "") -> None:
        operator = self.cluster.operator
        match kind:
            case "add":
                await self._add(name)
            case "promote":
                await operator.promote_member(name, timeout=CALL_S)
            case "remove":
                await operator.remove_member(name, timeout=CALL_S)
            case "transfer":
                await operator.transfer_leadership(name, timeout=CALL_S)
            case "rotate":
                await operator.rotate_root(expected_epoch=self.cluster.truth.active_epoch, timeout=CALL_S)
            case "replace":
                await self.replace(name, successor)
            case _:
                raise ValueError(f"{kind} is no step")

    async def replace(self, old: str, new: str) -> None:
        """Takes the steps of `qkms cluster replace` for CALL_S. Raises QkmsError."""
        cluster = self.cluster
        deadline = cluster.runtime.now + CALL_S
        while cluster.runtime.now < deadline:
            step = await cluster.operator.plan_replacement(old, new, host=new, timeout=CALL_S)
            cluster.runtime.trace("world", step.action.name, step.description)
            match step.action:
                case ReplacementAction.ADD:
                    await self._add(new, replaces=old)
                case ReplacementAction.PROMOTE:
                    await self._type("promote", new)
                case ReplacementAction.REMOVE:
                    await self._type("remove", old)
                case ReplacementAction.WAIT:
                    await asyncio.sleep(0.5)
                case ReplacementAction.DONE:
                    self.replacing = None
                    return
            self.replacing = old, new

    async def _add(self, name: str, replaces: str | None = None) -> None:
        member = get_member(name)
        is_new = name not in self.cluster.truth.members
        try:
            await self.cluster.operator.add_member(
                name,
                member.raft_address,
                member.rpc_address,
                site=self._sites.site_of[name],
                witness=name in self._sites.witnesses,
                replaces=replaces,
                timeout=CALL_S,
            )
        except OutcomeUnknown:
            if is_new:
                self.unjoined.add(name)
            raise
        if is_new:
            self._install(name)

    def _install(self, name: str) -> None:
        self.lost.discard(name)
        self.unjoined.discard(name)
        self.cluster.hosts[name].replace_disk()
        self.cluster.install(name, self.cluster.truth.members, joining=True)
