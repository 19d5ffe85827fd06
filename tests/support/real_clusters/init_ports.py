"""Finds free ports for `qkms-node init`, which derives further ports from the first."""

from qkms_dev.cluster.ports import free_ports


def first_port() -> int:
    """A free port, like those that init derives from it."""
    while True:
        [port] = free_ports(1)
        try:
            for following in (port + 100, port + 102, port + 103):
                free_ports(1, range(following, following + 1))
        except OSError:
            continue
        return port
