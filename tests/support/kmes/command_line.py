"""Runs `qkms-kme` in the test's own process."""

import pytest

from qkms_qkd.kme.__main__ import main


def run_command(arguments: list[str]) -> int:
    """Returns the exit status."""
    with pytest.raises(SystemExit) as raised:
        main(arguments)
    return int(raised.value.code or 0)
