"""Finds the secrets of a node that a thief of its data disk would get, or that other users can read."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from qkms.findings import Report
from qkms.fs import lookup
from qkms.fs.disks import Disks
from qkms.fs.permissions import describe_exposure
from qkms.pki.intermediates import CaFiles
from qkms_node.config.node import Config

CREDENTIALS = Path("/run/credentials")
HOST_KEY = Path("/var/lib/systemd/credential.secret")
TPM = Path("/sys/class/tpm/tpm0")


def check_secret_files(config: Config, *, is_new: bool = False) -> Iterator[Report]:
    """`is_new`: the node has no root store yet, so it will create a seal key that is missing."""
    disks = Disks()
    data_dir = config.node.data_dir
    exposed = []
    unknown = []
    for path, effect in _list_secrets(config):
        try:
            will_exist = lookup.exists(path) or (is_new and path == config.seal.key_file)
            is_revealed = will_exist and disks.reveals(data_dir, _find_origin(path))
        except OSError:  # a folder of the node's user, or a failing disk
            is_revealed = None
        if is_revealed is None:
            unknown.append(effect)
        elif is_revealed:
            exposed.append(effect)
    if unknown:
        text = f"node.data_dir: this node cannot tell whether its disk also holds {'; '.join(unknown)}"
        yield Report("disk-separation-unknown", text)
    if exposed:
        yield Report("disk-opens-keys", f"node.data_dir: its disk also holds {'; '.join(exposed)}")
    with suppress(OSError):
        if problem := describe_exposure(config.tls.private_key):
            yield Report("secret-readable", f"tls.private_key: {config.tls.private_key}: {problem}")


def _find_origin(path: Path) -> Path:
    """A credential of systemd is in memory. But without a TPM, systemd encrypts it under a key on the disk."""
    is_credential = path.resolve().is_relative_to(CREDENTIALS)
    return HOST_KEY if is_credential and lookup.exists(HOST_KEY) and not lookup.exists(TPM) else path


def _list_secrets(config: Config) -> Iterator[tuple[Path, str]]:
    """Yields each file that leads to the root, and how. A PIN does not: it is useless without its token."""
    seal = config.seal
    section = config.ca
    if not config.me.witness:
        if seal.mode == "keyfile" and seal.key_file is not None:
            yield seal.key_file, "seal.key_file, which opens every key"
        if seal.mode == "passphrase" and seal.secret_file is not None:
            yield seal.secret_file, "seal.secret_file, which opens every key"
        yield config.tls.private_key, "tls.private_key, with which a thief gets the root from the other nodes"
    cas = {CaFiles.beside(config.tls.private_key)}
    if section is not None and section.key_file and section.passphrase_file:
        cas.add(CaFiles(section.key_file, section.passphrase_file))
    for files in sorted(cas):
        with suppress(OSError):  # a key that cannot be looked up may be there
            if not lookup.exists(files.key):
                continue
        yield files.passphrase, f"{files.passphrase.name}, which opens the key of a CA"
