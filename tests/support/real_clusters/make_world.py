"""The type of the fixture `make_world`, which starts a cluster of real processes."""

from collections.abc import Callable
from contextlib import AbstractContextManager

from qkms_dev.cluster.world import World

MakeWorld = Callable[..., AbstractContextManager[World]]
