"""The docstrings of the SDK's methods name their real arguments and errors, and their examples run."""

import ast
import builtins
import doctest
import inspect
import re
import sys

import pytest

from qkms_client import AsyncClient, Client, errors
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient

METHODS = [name for name, _ in inspect.getmembers(Client, inspect.isroutine) if not name.startswith("_")]
WITH_EXAMPLE = [name for name in METHODS if ">>>" in getattr(Client, name).__doc__]


def list_entries(thing, heading):
    section = inspect.getdoc(thing).partition(f"\n{heading}:\n")[2].partition("\n\n")[0]
    return set(re.findall(r"^    (\w+):", section, re.MULTILINE))


@pytest.mark.parametrize("name", METHODS)
def test_a_method_describes_its_own_arguments_and_real_errors(name):
    method = getattr(AsyncClient, name)
    parameters = set(inspect.signature(method).parameters) - {"self"}
    assert parameters - list_entries(Client, "Common arguments") <= list_entries(method, "Args") <= parameters
    assert list_entries(method, "Raises") <= {*dir(errors), *dir(builtins)}


def test_thirty_methods_have_an_example():
    assert len(WITH_EXAMPLE) >= 30


async def run_example(source, names):
    """Runs one statement as `python -m asyncio` does."""
    compiled = compile(source, "<example>", "single", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if running := eval(compiled, names):  # noqa: S307
        await running


@pytest.mark.node
@pytest.mark.slow
@pytest.mark.parametrize("name", WITH_EXAMPLE)
async def test_an_example_shows_its_real_output(name, kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "report.csv").write_text("42 EUR")
    shown = []
    monkeypatch.setattr(sys, "displayhook", shown.append)
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as blocking:
        blocking.create_key("payments")
        async with server.async_client("shop") as asynchronous:
            names = {"kms": blocking if kind == "Client" else asynchronous}
            for example in doctest.DocTestParser().get_examples(getattr(names["kms"], name).__doc__):
                shown.clear()
                await run_example(example.source, names)
                assert "".join(f"{value!r}\n" for value in shown if value is not None) == example.want
