"""Finds a node's folders from any path to its configuration.

A node that runs by hand has one folder. A node that runs with `serve --secrets` has two. Under systemd they are:

    /etc/qkms/NODE       the secrets, and the only node.toml
    /var/lib/qkms/NODE   the node's home: its data, and a link to each file of the first folder

Relative paths in node.toml always mean the home, whichever of the two folders a command was given.
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from qkms.fs import lookup

SECRETS = Path("/etc/qkms")
VOLUMES = Path("/var/lib/qkms")
UNITS = Path("/etc/systemd/system")
CONFIG_NAME = "node.toml"


@dataclass(frozen=True)
class Layout:
    """Where the files of a node are."""

    config_file: Path
    """The file that the next start will read."""
    home: Path
    """The folder to which the paths in that file are relative."""
    secrets: Path | None = None
    """The folder of `--secrets`, if the node has one."""
    unit: str | None = None
    """The systemd unit, if install-node has installed the node."""

    @property
    def link(self) -> Path:
        """The place of the configuration in the home of a node with two folders."""
        return self.home / self.config_file.name


def find_layout(path: Path) -> Layout:
    """Returns the layout of the node that `path` configures. Raises OSError."""
    folder = path.parent.resolve()
    for installed in list_installed():
        secrets = installed.config_file.parent
        if folder == secrets.resolve() or folder / path.name == installed.link:
            return Layout(secrets / path.name, installed.home, secrets, installed.unit)
    # These are the homes in the examples for containers and for Kubernetes.
    homes = (VOLUMES, VOLUMES / "node") if folder == SECRETS else ()
    for link in (path, *(home / path.name for home in homes)):
        if (target := _read_own_link(link)) is not None:
            return Layout(target, link.parent.resolve(), target.parent)
    return Layout(path, find_home(path))


def find_home(path: Path) -> Path:
    """Returns the folder to which the paths in a configuration file are relative.

    That is the folder of the real file, unless `path` is the link that `serve --secrets` has made.
    """
    return path.resolve().parent if _read_own_link(path) is None else path.parent.resolve()


def list_installed() -> list[Layout]:
    """Returns the nodes that install-node has installed on this machine, as far as this user can see them."""
    found = []
    with suppress(PermissionError):
        for secrets in lookup.list_folder(SECRETS):
            unit = f"qkms-node@{secrets.name}.service"
            if lookup.is_visible(UNITS / f"{unit}.d" / "secrets.conf"):
                found.append(Layout(secrets / CONFIG_NAME, (VOLUMES / secrets.name).resolve(), secrets, unit))
    return found


def locate_record(link: Path) -> Path:
    """Returns the hidden file in which `serve --secrets` records the configuration of its last start.

    The record tells whose data a volume holds, and where the running node listens. A probe must not read the
    linked file instead: a misspelt field there would make Kubernetes stop every node.
    """
    return link.with_name(f".{link.name}.started")


def find_started(link: Path) -> Path:
    """Returns the file with the configuration of the last start in a home. Raises OSError."""
    is_copy = not lookup.is_symlink(link) and lookup.exists(link)  # as releases up to 0.5.0 leave it
    return link if is_copy or not lookup.exists(locate_record(link)) else locate_record(link)


def _read_own_link(path: Path) -> Path | None:
    try:
        target = path.readlink()
    except OSError, ValueError:  # it is no link, or it cannot be read, which the caller then reports
        return None
    return path.parent.resolve() / target if lookup.exists(locate_record(path)) else None
