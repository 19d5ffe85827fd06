"""Writes the folder of a development cluster without starting it."""

from pathlib import Path

from qkms.pki.development import DevelopmentPki
from qkms_dev.cluster.config import write_all
from qkms_dev.cluster.layout import Layout, open_layout
from qkms_dev.cluster.network import Loopback


def write_layout(folder: Path, overrides: dict[str, dict[str, object]] | None = None) -> Layout:
    layout = open_layout(folder)
    write_all(layout, Loopback(layout), DevelopmentPki(layout.pki), overrides or {})
    return layout
