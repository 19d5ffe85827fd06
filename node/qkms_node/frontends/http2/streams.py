"""The state of one request, which its connection and the handler of all calls share."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from qkms_node.api.call import AnyCall
from qkms_node.frontends.http2.headers import Head


@dataclass(eq=False, slots=True)
class Stream:
    """A request that is still arriving, or is being answered.

    Attributes:
        call: Its call in the pipeline, once that has begun.
        timer: Ends that call at the caller's deadline.
        give_back: Returns the urgent slot with which the request waits beyond its caller's memory budget.
    """

    number: int
    head: Head
    body: bytearray = field(default_factory=bytearray)
    complete: bool = False
    call: AnyCall | None = None
    timer: asyncio.TimerHandle | None = None
    give_back: Callable[[], None] | None = None

    def release(self) -> None:
        """Lets go of all that the stream holds. Its call and its timer would form reference cycles."""
        if self.timer is not None:
            self.timer.cancel()
        if self.give_back is not None:
            self.give_back()
        self.call = None
        self.timer = None
        self.give_back = None
