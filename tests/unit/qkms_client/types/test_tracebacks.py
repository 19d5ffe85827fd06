"""Exceptions lose the variables of the frames that they have left, and nothing else changes."""

from traceback import TracebackException

import pytest

from qkms_client.types.arguments import checked
from qkms_client.types.tracebacks import clear_locals, hides_locals

SECRET = "hush" * 2


def look_up(value):
    raise KeyError


@pytest.mark.parametrize("decorate", [checked, hides_locals])
def test_causes_lose_their_variables_and_the_callers_own_exception_keeps_them(decorate):
    @decorate
    def public(secret: str):
        try:
            look_up(secret)
        except KeyError as error:
            raise OSError("failed") from error

    try:
        look_up("own" * 2)
    except KeyError:
        with pytest.raises(OSError, match="failed") as caught:
            public(SECRET)
    report = "".join(TracebackException.from_exception(caught.value, capture_locals=True).format())
    assert SECRET not in report
    assert "ownown" in report


def test_a_suspended_generator_that_has_caught_the_error_goes_on():
    def catch():
        try:
            look_up(SECRET)
        except KeyError as error:
            yield error
        yield "goes on"

    steps = catch()
    clear_locals(next(steps))
    assert next(steps) == "goes on"
