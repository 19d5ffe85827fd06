"""A program with Type=notify tells systemd its state; any other one tells nobody."""

import socket
from pathlib import Path

import pytest

from qkms.cli.signals import notify


def test_the_state_reaches_the_socket_that_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    notify("READY=1")
    for address, name in ((str(tmp_path / "s"), str(tmp_path / "s")), (f"\0{tmp_path}", f"@{tmp_path}")):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.bind(address)
            monkeypatch.setenv("NOTIFY_SOCKET", name)
            notify("READY=1")
            assert manager.recv(100) == b"READY=1"
