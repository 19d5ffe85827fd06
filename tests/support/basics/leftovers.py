"""Finds what calls leave in the memory of a node in this process, while the garbage collector is off."""

import gc
from collections import Counter
from contextlib import contextmanager
from types import FrameType

from qkms_node.api.call import Call


@contextmanager
def collector_off():
    """Objects that exist already are hidden from `list_calls` and `list_garbage`, which makes these quick."""
    gc.collect()
    gc.freeze()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
        gc.unfreeze()


def list_calls():
    """The methods of the calls that still have their request or response."""
    calls = (each for each in gc.get_objects() if type(each) is Call)
    return [
        call.operation.name
        for call in calls
        if "request" in vars(call) or call.response is not None or call.later_requests
    ]


def list_garbage():
    """Collects, and counts the node's objects and stack frames that only a collection could free."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        return Counter(name for name in map(_name, gc.garbage) if "qkms_node" in name)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.collect()


def _name(garbage):
    if type(garbage) is FrameType:
        return f"{garbage.f_globals.get('__name__')}.{garbage.f_code.co_qualname}()"
    return f"{type(garbage).__module__}.{type(garbage).__qualname__}"
