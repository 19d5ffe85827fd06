"""`qkms status` fits a terminal of 80 columns, and keeps its lines whole for scripts."""

import sys
from datetime import UTC, datetime

import pytest

from qkms_client.cli.commands.cluster import status
from qkms_client.testing import MemoryServer
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import judge


@pytest.mark.node
@pytest.mark.slow
@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_gets_short_lines(capsys, monkeypatch, is_terminal):
    with MemoryServer() as server, server.client("operator") as kms:
        responses = kms.status_of_all()
    capsys.readouterr()
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    status._print_text(judge(responses, datetime.now(UTC), Caller()), responses)
    assert (max(map(len, capsys.readouterr().out.splitlines())) <= 80) is is_terminal


def test_a_command_is_never_wrapped(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    command = f"qkms cert renew {'a/' * 40}node.pem --ca example/ca"
    status._print_wrapped(f"  what to do: Run {command} (docs/README.md)")
    assert capsys.readouterr().out == f"  what to do: Run\n    {command}\n    (docs/README.md)\n"
