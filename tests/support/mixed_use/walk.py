"""The state of one run: the model, the callers, the clock, and the comparison of each outcome with the model's."""

import asyncio
import time
from collections import deque
from dataclasses import dataclass
from functools import partial
from itertools import count

from mixed_use.access import Access, Token, is_valid
from mixed_use.frontends import Certificate, Frontends, Refused
from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client import QkmsError

SERVICES = Identity("service", "mixed-ann"), Identity("service", "mixed-bob")
DENIED = frozenset({"PERMISSION_DENIED"})
EDGE_MS = 400
"""How near a bound the calls at its edges are."""
ERASING_MS = 2_500
"""The time that the node's maintenance may take to destroy a version or end a grant that is due."""

STEPS = {}
STORIES = []


def step(weight):
    """Adds a coroutine function to the steps of all walks."""
    return lambda function: STEPS.setdefault(function, weight) and function


def story(function):
    """Adds a coroutine function that a walk with stories runs once."""
    STORIES.append(function)
    return function


class StepOver(Exception):
    """The step ends early: a call was refused as expected, or the model has nothing for it to use."""


@dataclass(frozen=True)
class Bound:
    """A time at which something changes. `probe` is called just before it, and `lag_ms` after it."""

    time_ms: float
    probe: object
    lag_ms: int


class Walk:
    def __init__(self, sim):
        self.sim = sim
        self.rng = sim.runtime.make_rng("mixed use")
        self.frontends = Frontends(sim)
        self.operator = self.frontends.issue(OPERATOR)
        self.admin = self.operator.sdk
        self.certificates = [self.frontends.issue(identity) for identity in SERVICES]
        self.access = Access()
        self.tokens = []
        self.logins = None
        self.keys = {}
        self.deleted = []
        self.products = []
        self.backups = []
        self.forgotten = set()
        """The names of keys that the model no longer follows, so that the others get more steps."""
        self.cluster_backup = None
        self.compromised = set()
        """The materials that were ever marked so."""
        self.bounds = []
        self.numbers = count(1)
        self.log = deque(maxlen=400)

    # Choices.

    def chance(self, probability):
        return self.rng.random() < probability

    def pick(self, things):
        if not (things := list(things)):
            raise StepOver
        return self.rng.choice(things)

    def pick_caller(self, *, tokens=False):
        """Returns a certificate, or with `tokens` perhaps a token. Some have ended."""
        if self.chance(0.55):
            return self.operator
        others = [*self.certificates[-3:], *(self.tokens[-4:] if tokens else ())]
        return self.pick(others if self.chance(0.2) else [each for each in others if is_valid(each, self.now_ms)])

    def pick_key(self, *algorithms, origins=("native", "vault", "kmip")):
        keys = (key for key in self.keys.values() if key.origin in origins)
        return self.pick(key for key in keys if not algorithms or key.algorithm in algorithms)

    def pick_number(self, key):
        """Mostly a version that is not destroyed; sometimes one that does not exist."""
        kept = [number for number, version in enumerate(key.versions, 1) if version.state != "DESTROYED"]
        return self.rng.choice(kept) if kept and self.chance(0.9) else self.rng.randint(1, len(key.versions) + 1)

    # Calls, and what the model expects of them.

    def vault(self, caller, path, method="POST", **body):
        self.log.append(f"  {method} {path} {str(body)[:100]}")
        certificate, token = (caller, "") if isinstance(caller, Certificate) else (None, caller and caller.secret)
        return self.frontends.call_vault(certificate, token, method, path, body)

    def kmip(self, caller, operation, key=None, **payload):
        self.log.append(f"  KMIP {operation.name}")
        return self.frontends.call_kmip(caller, operation, unique_identifier=key and key.name, **payload)

    def deny(self, caller, name, *actions, context=(), key=None):
        """Returns DENIED unless the caller may do all this with the key of that name; otherwise an empty set."""
        key = key or self.keys.get(name)
        kind = "token" if isinstance(caller, Token) else "certificate"
        self.log.append(f"  {kind} of {caller.principal}: {' '.join(actions)} {name} {context or ''} {key}")
        facts = name, key and key.creator, context, self.now_ms
        is_allowed = all(self.access.allows(caller.principal, action, *facts) for action in actions)
        return frozenset() if is_allowed and is_valid(caller, self.now_ms) else DENIED

    async def expect(self, call, refusals=()):
        """Returns the result if the model has no `refusals`. Otherwise the call must fail with one of them."""
        refusals = {refusals} - {""} if isinstance(refusals, str) else set(refusals)
        asked = [(key, key.asked) for key in self.keys.values() if key.asked]
        for key, _ in asked:
            key.asked = 0
        try:
            result = await call
        except (QkmsError, Refused) as error:
            refusal = error
        else:
            assert not refusals, f"the node serves what the model refuses with {sorted(refusals)}"
            return result
        self.log.append(f"  -> {refusal}")
        assert refusals, f"the model allows what the node refuses: {refusal}"
        assert refusal.reason in refusals or not refusal.reason, f"expected {sorted(refusals)}, not {refusal}"
        if "VERSION_DESTROYED" in refusals and refusal.reason in ("VERSION_DESTROYED", ""):
            await self._postpone_erasures(asked)
        raise StepOver

    async def _postpone_erasures(self, asked):
        """The node begins the grace period again at its next pass, which may be half a second later."""
        for key, number in asked:
            key.postpone(number, self.now_ms)
            if version := key.numbered(number):
                self.add_bound(version.destroy_ms, partial(asyncio.sleep, 0), ERASING_MS + 600)
        await asyncio.sleep(0.6)

    async def attempt(self, steps):
        """Runs a part of a step, and goes on if that ends early."""
        try:
            await steps
        except StepOver:
            self.log.append("  over")

    # Time.

    @property
    def now_ms(self):
        return time.time() * 1000

    def add_bound(self, time_ms, probe, lag_ms=0):
        self.bounds.append(Bound(time_ms, probe, lag_ms))

    async def skip_to(self, time_ms):
        """Hours pass at once, as in a suspended machine; the last second passes normally."""
        if (skipped_ms := time_ms - self.now_ms - 1_000) > 0:
            self.sim.runtime.agenda.now += skipped_ms / 1000
        await asyncio.sleep(max(0, time_ms - self.now_ms) / 1000)
        for key in (*self.keys.values(), *self.deleted):
            key.pass_time(self.now_ms)
        self.deleted = [key for key in self.deleted if key.erase_ms > self.now_ms]

    def find_near_bound(self):
        """One whose effect on a call now is open, because the model's clock and the ledger's differ a little."""
        near = (
            each for each in self.bounds if -EDGE_MS / 2 < self.now_ms - each.time_ms < each.lag_ms + EDGE_MS / 2
        )
        return next(near, None)

    async def leave_bounds(self):
        while bound := self.find_near_bound():
            await self.skip_to(bound.time_ms + bound.lag_ms + EDGE_MS)
        await self.skip_to(self.now_ms)


@step(5)
async def call_at_the_edges_of_a_bound(walk):
    """Mostly the next bound; a later one skips those before it."""
    ahead = sorted((each for each in walk.bounds if each.time_ms > walk.now_ms), key=lambda each: each.time_ms)
    bound = walk.pick(ahead if walk.chance(0.1) else ahead[:1])
    for time_ms in (bound.time_ms - EDGE_MS, bound.time_ms + bound.lag_ms + EDGE_MS):
        await walk.skip_to(time_ms)
        await walk.leave_bounds()
        walk.log.append(f"  {walk.now_ms - bound.time_ms:+.0f} ms from a bound")
        await walk.attempt(bound.probe())


@step(0.3)
async def skip_hours_or_months(walk):
    await walk.skip_to(walk.now_ms + walk.pick((5, 30, 24 * 45)) * 3_600_000)
