"""Reads a network file, and the plan that it may name."""

from pathlib import Path

from msgspec.structs import replace

from qkms_qkd.kme.network.file import NetworkFile, checked, parse_network
from qkms_qkd.kme.paths import Warn, choose_base, resolve_path
from qkms_qkd.kme.toml_files import read_bytes


def read_network(path: str | Path, warn: Warn) -> NetworkFile:
    """Reads a network from a file and checks the settings of every site. Raises SettingsError."""
    network = parse_network(read_bytes(path))
    if network.plan is None:
        return network
    # Imports networkx only here, because that takes as long as all other imports together.
    from qkms_qkd.plan.spans import spans_of

    base = choose_base({"plan": network.plan}, Path(path).parent, warn)
    planned = spans_of(resolve_path("plan", network.plan, base), network.names(), warn)
    return checked(replace(network, links=[*network.links, *planned]))
