"""Tells systemd when a program is ready, if its unit has Type=notify: sd_notify(3)."""

import os
import socket


def notify(state: str) -> None:
    """Sends a state such as READY=1; does nothing if no service manager waits for it. Raises OSError."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address.startswith("@"):  # an abstract socket
        address = "\0" + address[1:]
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(state.encode(), address)
