"""Repeats the activities of clients, abandons some of them half-way, and judges how each ends."""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc
import httpx

from qkms.faults import describe_fault
from qkms_client.errors import InternalError, QkmsError

LIMIT_S = 30.0
ABANDONED_SHARE = 0.25


class WrongResponse(Exception):
    """No pause explains this response. The message says what was wrong."""


class Refused(Exception):
    """A node has refused a request, as it may while it or its peers stand still."""


@dataclass(frozen=True)
class Activity:
    """Something that a client does again and again, after pauses of `pause_s` on average.

    `adds_state`: whether a node rightly keeps something of each time, in its ledger or in a large cache.
    """

    act: Callable[[], Awaitable[None]]
    pause_s: float
    adds_state: bool = False

    @property
    def name(self) -> str:
        """The name in the verdict, such as "use vault"."""
        return self.act.__name__.replace("_", " ").strip()


class Outcomes:
    """Counts how each activity has ended, and collects the outcomes that reveal a bug."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.counts: dict[str, Counter[str]] = {}
        self.breaches: set[str] = set()

    async def repeat(self, activity: Activity, stop: asyncio.Event) -> None:
        """Repeats the activity until `stop` is set."""
        while not stop.is_set():
            is_abandoned = self._rng.random() < ABANDONED_SHARE
            await self.attempt(activity, 10 ** self._rng.uniform(-3, 0) if is_abandoned else LIMIT_S)
            await asyncio.sleep(self._rng.uniform(0, 2 * activity.pause_s))

    async def attempt(self, activity: Activity, limit_s: float = LIMIT_S) -> str:
        """Runs the activity once, and returns "ok" or the reason of its failure."""
        name = activity.name
        try:
            async with asyncio.timeout(limit_s):
                await activity.act()
            outcome = "ok"
        except (WrongResponse, InternalError) as error:
            outcome = "wrong"
            self.breaches.add(f"{name}: {error}")
        except QkmsError as error:
            outcome = error.reason
        except grpc.aio.AioRpcError as error:
            outcome = error.code().name
            if error.code() in (grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN):
                self.breaches.add(f"{name}: {outcome}: {error.details()}")
        except Refused as refusal:
            outcome = str(refusal)
        except TimeoutError:
            outcome = "abandoned"
        except OSError, EOFError, httpx.TransportError:
            outcome = "disconnected"
        except Exception as error:
            outcome = "wrong"
            self.breaches.add(f"{name}: the client failed with {describe_fault(error)}")
        self.counts.setdefault(name, Counter())[outcome] += 1
        return outcome


def require_equal(found: object, expected: object) -> None:
    """Raises WrongResponse, without showing the values, unless they are equal."""
    if found != expected:
        raise WrongResponse("a plaintext or key came back changed")
