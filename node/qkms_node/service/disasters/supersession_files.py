"""The files in which a node remembers what `supersession` has decided. All are beside its journal."""

from pathlib import Path
from typing import Literal

import msgspec

from qkms_node.config.fields import ConfigError
from qkms_node.consensus.model.files import store
from qkms_node.consensus.model.messages import Claim
from qkms_qkd.unreadable import UNREADABLE


class Mark(msgspec.Struct, frozen=True):
    """A claim that this node has believed, and its effect.

    stopped: the node neither votes nor serves. kept: the operator has chosen this side after all. outlived: a
    backup was restored although this side never lost its quorum.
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
    """Returns the path of the file that marks this node as a rehearsal.

    While the file exists, the node tells no caller to stop. Release 0.5.0 wrote it when `continue-alone` ran in a
    copied folder, and promised the operator this behaviour.
    """
    return data_dir / "raft" / "rehearsal"
