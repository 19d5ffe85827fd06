"""Moves the sealed files of a stopped node from one seal key to another.

Prefetched QKD keys are left behind: the node discards them, and draws others.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms_node.config.node import Config
from qkms_node.service.audit import anchoring, audit_key
from qkms_node.service.root_store import roots
from qkms_node.service.root_store.seals.keyfile import KeyFileSeal
from qkms_node.service.root_store.seals.seal import SealRejected


def reseal(config: Config, old_key: Path, new_key: Path) -> bool:
    """Seals the root store and the audit key anew. Repeat it after a crash. Raises SealError, OSError.

    Returns False, and changes nothing, if there is no root store that either key opens.
    """
    with ExitStack() as held:
        old = KeyFileSeal(old_key, config.cluster.id, config.node.id)
        held.callback(old.wipe)
        new = KeyFileSeal(new_key, config.cluster.id, config.node.id)
        held.callback(new.wipe)

        def move(path: Path, change: Callable[[bytes], bytes]) -> None:
            with suppress(FileNotFoundError, SealRejected):  # not created yet, or moved before a crash
                replace_durably(path, new.seal(change(old.open(path.read_bytes()))))

        store = config.node.data_dir / roots.FILE_NAME
        if not (_opens(old, store) or _opens(new, store)):
            return False
        # With the old envelope key, an old copy of the store would unwrap future roots from a copy of the ledger.
        move(store, roots.replace_envelope_key)
        move(config.node.data_dir / anchoring.FOLDER / audit_key.FILE_NAME, bytes)
    return True


def is_wrong_key(config: Config, key: Path) -> bool:
    """Whether this user sees a root store that an existing key file does not open. Raises SealError, OSError."""
    seal = KeyFileSeal(key, config.cluster.id, config.node.id)
    store = config.node.data_dir / roots.FILE_NAME
    try:
        return lookup.is_visible(store) and not _opens(seal, store)
    finally:
        seal.wipe()


def _opens(seal: KeyFileSeal, path: Path) -> bool:
    try:
        seal.open(path.read_bytes())
    except FileNotFoundError, SealRejected:
        return False
    return True
