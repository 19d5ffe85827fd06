"""Loads the code of a program without garbage collections, which would take a quarter of its start."""

import gc
import sys
from importlib import import_module
from types import ModuleType


def load_module(name: str) -> ModuleType:
    """Imports a module, and exempts all that is loaded from later collections, also from those at the exit."""
    if name in sys.modules or not gc.isenabled():
        return import_module(name)
    gc.disable()
    try:
        return import_module(name)
    finally:
        gc.freeze()
        gc.enable()
