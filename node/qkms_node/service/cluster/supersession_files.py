"""The files in which a node remembers what `supersession` has decided. All are beside its journal."""

from contextlib import suppress
from pathlib import Path
from typing import Literal

import msgspec

from qkms_node.config.fields import ConfigError
from qkms_node.consensus.model.files import DiskFault, make_folder, store
from qkms_node.consensus.model.messages import Claim
from qkms_qkd.unreadable import UNREADABLE


class Mark(msgspec.Struct, frozen=True):
    """A claim that this node has believed, and its effect.

    stopped: the node neither votes nor serves. kept: the operator has chosen this side after all. outlived: a
    backup was restored although this side never lost its quorum, as in a rehearsal.
    """

    claim: Claim
    effect: Literal["stopped", "kept", "outlived"]


def load_mark(data_dir: Path) -> Mark | None:
    """Raises ConfigError."""
    path = data_dir / "raft" / "superseded"
    try:
        return msgspec.json.decode(path.read_bytes(), type=Mark)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    except UNREADABLE:
        raise ConfigError(f"{path}: is damaged; delete it only if this node's cluster is to go on") from None


def save_mark(data_dir: Path, mark: Mark) -> None:
    """Raises DiskFault."""
    store(data_dir / "raft" / "superseded", msgspec.json.encode(mark))


def locate_rehearsal_mark(data_dir: Path) -> Path:
    """While this file exists, the node tells no caller to stop."""
    return data_dir / "raft" / "rehearsal"


def record_origin(data_dir: Path) -> None:
    """Notes that a node runs in this very folder. A copy of it will have another inode."""
    raft = data_dir / "raft"
    with suppress(OSError, DiskFault):  # the start of the journal reports the same fault
        make_folder(raft)
        if _read_origin(raft) != (own := _identify(raft)):
            store(raft / "origin", own)


def is_copy(data_dir: Path) -> bool:
    """Whether the node last ran in another folder than this one. False if its release did not record that."""
    origin = _read_origin(data_dir / "raft")
    return origin is not None and origin != _identify(data_dir / "raft")


def _read_origin(raft: Path) -> bytes | None:
    try:
        return (raft / "origin").read_bytes()
    except FileNotFoundError:
        return None


def _identify(folder: Path) -> bytes:
    return b"%d\n" % folder.stat().st_ino
