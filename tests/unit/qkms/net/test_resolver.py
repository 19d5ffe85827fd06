"""A silent resolver holds up no caller, and a slow one still leads to a connection."""

import socket
import threading

import pytest

from qkms.net.sockets import open_connection


def test_attempts_give_up_and_the_next_one_takes_the_late_result(monkeypatch):
    answers = threading.Semaphore(0)
    asked = []
    look_up = socket.getaddrinfo

    def look_up_slowly(name, *args, **options):
        asked.append(name)
        answers.acquire()
        return look_up("127.0.0.1", *args, **options)

    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        monkeypatch.setattr(socket, "getaddrinfo", look_up_slowly)
        for _ in range(3):
            with pytest.raises(TimeoutError, match="has not answered for slow"):
                open_connection("slow.invalid", port, 0.01)
        answers.release()
        open_connection("slow.invalid", port, 60).close()
        assert len(asked) == 1
        answers.release()
        open_connection("slow.invalid", port, 60).close()
        assert len(asked) == 2, "a result that was used must not hide a new address"
