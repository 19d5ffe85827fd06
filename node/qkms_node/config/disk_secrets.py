"""Finds the secrets of a node that a thief of its data disk would get, or that other users can read."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from qkms.findings import Report, join_with_and
from qkms.fs import lookup
from qkms.fs.disks import Disks
from qkms.fs.permissions import describe_exposure
from qkms.pki.intermediates import CaFiles
from qkms.sentences import add_prefix
from qkms_node.config.node import Config

CREDENTIALS = Path("/run/credentials")
HOST_KEY = Path("/var/lib/systemd/credential.secret")
TPM = Path("/sys/class/tpm/tpm0")
_OPENS_KEYS = "open every key"
_GETS_ROOT = "let the thief get the root from the other nodes"
_SIGNS = "let the thief sign certificates"


def check_secret_files(config: Config, *, is_new: bool = False) -> Iterator[Report]:
    """`is_new`: the node has no root store yet, so it will create a seal key that is missing."""
    disks = Disks()
    data_dir = config.node.data_dir
    exposed: dict[str, str] = {}
    unknown: dict[str, str] = {}
    for path, name, gain in _list_secrets(config):
        try:
            will_exist = lookup.exists(path) or (is_new and path == config.seal.key_file)
            is_revealed = will_exist and disks.reveals(data_dir, _find_origin(path))
        except OSError:  # a folder of the node's user, or a failing disk
            is_revealed = None
        if is_revealed is None:
            unknown[name] = gain
        elif is_revealed:
            exposed[name] = gain
    if unknown:
        text = f"this node cannot tell whether its data disk also holds {join_with_and(unknown)}"
        worst = next(iter(unknown.values()))
        yield Report("disk-separation-unknown", f"{text}. If it does, a stolen disk would {worst}")
    if exposed:
        (name, worst), *others = exposed.items()
        text = f"a stolen data disk would {worst}, because it also holds {name}"
        if others:
            text += f". It holds {join_with_and(name for name, _ in others)} too"
        yield Report("disk-opens-keys", text)
    with suppress(OSError):
        if problem := describe_exposure(config.tls.private_key):
            text = add_prefix(f"the TLS key {config.tls.private_key} is exposed, because ", problem)
            yield Report("secret-readable", text)


def _find_origin(path: Path) -> Path:
    """A credential of systemd is in memory. But without a TPM, systemd encrypts it under a key on the disk."""
    is_credential = path.resolve().is_relative_to(CREDENTIALS)
    return HOST_KEY if is_credential and lookup.exists(HOST_KEY) and not lookup.exists(TPM) else path


def _list_secrets(config: Config) -> Iterator[tuple[Path, str, str]]:
    """Yields each file that leads to the root, with its name and what its theft would do, the worst first.

    A PIN is not among them, because it is useless without its token.
    """
    seal = config.seal
    section = config.ca
    if not config.me.witness:
        if seal.mode == "keyfile" and seal.key_file is not None:
            yield seal.key_file, "the seal's key file (seal.key_file)", _OPENS_KEYS
        if seal.mode == "passphrase" and seal.secret_file is not None:
            yield seal.secret_file, "the seal's passphrase (seal.secret_file)", _OPENS_KEYS
        yield config.tls.private_key, "the node's TLS key (tls.private_key)", _GETS_ROOT
    cas = {CaFiles.beside(config.tls.private_key)}
    if section is not None and section.key_file and section.passphrase_file:
        cas.add(CaFiles(section.key_file, section.passphrase_file))
    for files in sorted(cas):
        with suppress(OSError):  # a key that cannot be looked up may be there
            if not lookup.exists(files.key):
                continue
        yield files.passphrase, f"a CA's passphrase ({files.passphrase.name})", _SIGNS
