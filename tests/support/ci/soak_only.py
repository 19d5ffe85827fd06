"""Refuses a test function that has only `soak` cases. CI never runs such a test, so it would break unnoticed."""

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(name):
    made = yield
    marks = [item.get_closest_marker("soak") for item in made] if isinstance(made, list) else []
    if marks and all(mark and "reason" not in mark.kwargs for mark in marks):
        pytest.fail(f"{name} has only soak cases; give CI one, or say in soak(reason=...) what covers it", False)
    return made
