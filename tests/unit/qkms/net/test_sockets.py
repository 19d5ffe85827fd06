"""Listeners and clients use every address of a host."""

# ruff: noqa: S104

import errno
import socket
from contextlib import ExitStack

import pytest

from qkms.net.sockets import open_connection, open_listeners
from qkms_dev.cluster.waits import patient


@pytest.fixture
def held():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(autouse=True)
def names(monkeypatch):
    """Resolves a name such as "::1,127.0.0.1" to these addresses."""
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda name, *a, **k: [x for one in name.split(",") for x in look_up(one, *a, **k)]
    )


def listen(held, host, port=0):
    listeners = [held.enter_context(one) for one in open_listeners(host, port, 8)]
    [port] = {one.getsockname()[1] for one in listeners}
    return port, {one.getsockname()[0] for one in listeners}


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("::", {"::", "0.0.0.0"}),
        ("0.0.0.0", {"0.0.0.0"}),
        ("::1,127.0.0.1,127.0.0.1", {"::1", "127.0.0.1"}),
        ("2001:db8::1,127.0.0.1", {"127.0.0.1"}),
    ],
)
def test_listeners_cover_the_addresses_of_this_machine(held, host, expected):
    assert listen(held, host)[1] == expected


def test_kernel_without_ipv6_serves_ipv4(held, monkeypatch):
    class OnlyIpv4(socket.socket):
        def __init__(self, family=-1, *rest, **named):
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *rest, **named)

    monkeypatch.setattr(socket, "socket", OnlyIpv4)
    port, hosts = listen(held, "::")
    assert hosts == {"0.0.0.0"}
    open_connection("::1,127.0.0.1", port, patient(5)).close()
    held.close()
    with pytest.raises(ConnectionRefusedError):
        open_connection("127.0.0.1,::1", port, patient(5))


def test_one_taken_address_fails_and_frees_the_others(held):
    port, _ = listen(held, "127.0.0.2")
    with pytest.raises(OSError, match="in use"):
        open_listeners("127.0.0.1,127.0.0.2", port, 8)
    listen(held, "127.0.0.1", port)


def test_address_of_another_machine_is_refused():
    with pytest.raises(OSError, match="Cannot assign"):
        open_listeners("192.0.2.1", 0, 8)


def test_client_passes_addresses_that_refuse_or_drop_packets(held):
    port, _ = listen(held, "127.0.0.1")
    held.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
    held.enter_context(socket.create_connection(("127.0.0.2", port)))  # fills its queue
    with open_connection("::1,127.0.0.2,127.0.0.1", port, 3600) as sock:
        assert (sock.getpeername(), sock.gettimeout()) == (("127.0.0.1", port), 3600)
    with pytest.raises(TimeoutError):
        open_connection("127.0.0.2", port, 0.01)
