"""Real `qkms-agent` processes at the ends of a tunnel, as services of a world."""

import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from qkms_dev.cluster.waits import patient
from qkms_dev.cluster.world import World

PERIOD_S = "20"
"""Long enough for an attempt, which may take half of it, to succeed on a busy machine."""


def long_period() -> str:
    """A period of about an hour that is half over, so that no new key comes during a test.

    The periods of all agents begin at multiples of their length: one of 3600 s ends at each full hour.
    """
    now = time.time()
    return repr(now / (now // 3600 + 0.5))


@contextmanager
def agent(
    world: World, names: tuple[str, str], log: Path, command: Sequence[str], options: Sequence[str]
) -> Iterator[None]:
    """Runs `qkms-agent` with this command as the first of the two services, with the second one as its peer.

    The agent must exit with status 0 when told to stop. Its output goes to `log`.
    """
    own, peer = names
    with log.open("wb") as out:
        process = subprocess.Popen(
            [
                *(sys.executable, "-m", "qkms_client.agent", *command),
                *("--profile", str(world.cluster.layout.service_profile(own)), "--period", PERIOD_S),
                *("--peer-agent", f"spiffe://qkms.dev/service/{peer}", *options),
            ],
            stdout=out,
            stderr=subprocess.STDOUT,
        )
        try:
            yield
        finally:
            process.terminate()
            assert process.wait(patient(60)) == 0, log.read_text()
