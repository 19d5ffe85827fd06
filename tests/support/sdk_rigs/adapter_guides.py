"""Runs the code of the adapters' guides, and counts the calls that it makes."""

import re
import sys
import threading
from pathlib import Path
from runpy import run_path
from types import SimpleNamespace

import pytest

from qkms_client import Client

DOCS = Path(__file__).parents[3] / "docs/develop"


def load_guide(name, kms, folder, *replaced):
    """Returns the names that a page's code defines."""
    code = "\n".join(re.findall(r"^```python\n(.*?)^```", (DOCS / name).read_text(), re.DOTALL | re.MULTILINE))
    (folder / "guide.py").write_text(code.replace(*replaced) if replaced else code)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Client, "from_profile", lambda: kms)
        return run_path(str(folder / "guide.py"))


def load_migration(database, model):
    """Returns `upgrade` of the example migration, for that model of a user."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "models", SimpleNamespace(User=model))
        return run_path(str(DOCS.parents[1] / f"examples/migrations/encrypt_on_{database}.py"))["upgrade"]


def count_calls(monkeypatch, kms, *methods):
    """Returns a list that receives the name of each call of these methods in this thread.

    Another thread may renew the leases of earlier tests at any time.
    """
    calls = []
    thread = threading.current_thread()
    for name in methods:

        def counted(*arguments, _name=name, _call=getattr(kms, name), **options):  # noqa: B008
            if threading.current_thread() is thread:
                calls.append(_name)
            return _call(*arguments, **options)

        monkeypatch.setattr(kms, name, counted)
    return calls
