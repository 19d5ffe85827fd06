"""The data of nodes with keys in earlier forms, as `tests/vectors/record_old_nodes.py` has recorded it."""

import lzma
from pathlib import Path
from typing import Any

from msgspec import Struct, msgpack

_FILE = Path(__file__).parents[2] / "vectors/old-nodes.msgpack.xz"


class Recorded(Struct):
    """A node's snapshot, its root store and key file, and what its clients were told."""

    ledger: list[bytes]
    files: dict[str, bytes]
    facts: dict[str, Any]


def unpack(name: str, folder: Path) -> Recorded:
    """Writes the node's files. Start `local_node` in that folder, with the record's `ledger`."""
    recorded = msgpack.decode(lzma.decompress(_FILE.read_bytes()), type=dict[str, Recorded])[name]
    for path, content in recorded.files.items():
        (folder / path).parent.mkdir(0o700, parents=True, exist_ok=True)
        (folder / path).touch(0o600)
        (folder / path).write_bytes(content)
    return recorded
