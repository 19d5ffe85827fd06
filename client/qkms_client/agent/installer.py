"""Installs the key at one end, gets the tunnel to use it, and restores it if it is lost.

Other programs reload the tunnel's configuration, which removes its key without an error at either end.
"""

import time
from dataclasses import dataclass

from qkms_client.agent.events import Reports
from qkms_client.agent.rotation import AgreedKey, Turn
from qkms_client.agent.target import Target, TargetFailed

LOOK_S = 5.0
"""Interval between checks of the installed key."""
SOON_S = 0.5
"""The same while the tunnel is switching to the key."""
PUT_BACK = 3
"""How many checks in a row may restore the key. Beyond that, another program keeps replacing it."""


@dataclass
class Placed:
    """`begins`: this end begins to use the key; `serves`: the tunnel uses it; `told`: that was reported."""

    key: AgreedKey
    turn: Turn
    begins: bool
    serves: bool = False
    told: bool = False


class Keeper:
    """Maintains the key of one target."""

    def __init__(self, target: Target, reports: Reports) -> None:
        self._target = target
        self._reports = reports
        self._placed: Placed | None = None
        self._next_look = 0.0
        self._faults = 0

    @property
    def idle_s(self) -> float:
        """Seconds until the next check."""
        return max(self._next_look - time.monotonic(), 0.0) if self._placed else LOOK_S

    def put(self, key: AgreedKey, turn: Turn, *, begins: bool) -> None:
        """Installs a new key. Raises TargetFailed; the previous key is then still maintained."""
        self._target.install(key)
        self._placed = Placed(key, turn, begins)
        self._faults = 0

    def take_up(self) -> None:
        """Gets the tunnel to use the key once both ends have installed it, and reports that."""
        placed = self._placed
        assert placed is not None
        self._next_look = time.monotonic() + LOOK_S
        try:
            placed.serves = self._target.take_up(begins=placed.begins)
        except TargetFailed as error:
            self._reports.waiting(error.code, str(error))
            return
        if not placed.serves:
            self._next_look = time.monotonic() + SOON_S
        elif not placed.told:
            placed.told = True
            self._reports.say("installed", placed.turn, key_id=placed.key.key_id, grade=placed.key.grade)

    def look(self) -> None:
        """Restores a lost key, and continues until the tunnel uses it."""
        placed = self._placed
        if placed is None or time.monotonic() < self._next_look:
            return
        self._next_look = time.monotonic() + LOOK_S
        try:
            fault = self._target.fault(placed.key)
            self._faults = self._faults + 1 if fault else 0
            if self._faults > PUT_BACK:
                raise TargetFailed(f"{fault}, repeatedly; is a second agent running for this tunnel?")
            if fault:
                placed.serves = False
                self._target.install(placed.key)
                self._reports.say("restored", placed.turn, key_id=placed.key.key_id, problem=fault)
        except TargetFailed as error:
            self._reports.waiting(error.code, str(error))
            return
        if not placed.serves:
            self.take_up()
