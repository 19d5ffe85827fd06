"""Writes an audit export, and verifies it offline.

An export is a folder with `mutations.jsonl`, a `calls-{node}.jsonl` for each
node, and `anchors.json`: the cluster's id, the public audit keys, the anchors
in the ledger, and the heads that each node signed for the export.

The verification follows every chain, verifies both signatures of every anchor,
compares the chains with the anchors, and looks for each anchor in the chain of
mutations. It trusts the keys in `anchors.json` unless you give the ids of the
trusted ones: note them from `qkms audit head` while you trust the cluster.

`anchors.json` also states the first record of each file, so a removed file, or records removed from the
beginning, are noticed. Altering both files hides the loss; therefore every verdict names
the chain's first record.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import dropwhile
from pathlib import Path
from typing import Any, BinaryIO

from qkms.audit import (
    HEAD_BYTES,
    MAX_NUMBER,
    MUTATIONS_GENESIS,
    AuditBroken,
    AuditPublicKey,
    Head,
    SignedHead,
    calls_genesis,
    check_chain,
    fields_of,
    head_of,
    number_of,
    signed_by,
)
from qkms.errors import CryptoError
from qkms.fs import lookup
from qkms_client.errors import ExportInvalid
from qkms_client.types.access import AuditAnchor, AuditHeads, AuditKey, AuditVerdict
from qkms_client.types.frozen import frozen

MUTATIONS = "mutations"
CALLS = "calls"
ANCHORS_FILE = "anchors.json"

Report = Callable[[int, int], object]


@frozen
class Anchors:
    """The content of `anchors.json`.

    Attributes:
        ends: The head of the chain of mutations, as each node reported it.
        firsts: By file, the number of the record with which it must begin. Older exports lack it.
        nodes: The nodes that have an audit key.
    """

    cluster_id: str
    keys: Mapping[str, AuditPublicKey]
    committed: Sequence[SignedHead]
    heads: Sequence[SignedHead]
    ends: Sequence[Head]
    firsts: Mapping[str, int]
    nodes: Collection[str] = ()


def calls_file(node_id: str) -> str:
    """The name of the file with a node's calls."""
    return f"{CALLS}-{node_id}.jsonl"


def write_anchors(
    folder: Path,
    cluster_id: str,
    keys: Sequence[AuditKey],
    anchors: Sequence[AuditAnchor],
    heads: Sequence[AuditHeads],
    missing_firsts: Mapping[str, int] | None = None,
) -> None:
    """Writes `anchors.json` into `folder`, which has the chains' files already. Raises OSError.

    `missing_firsts` has the number of the record with which a file should begin, by the file's name, if the node
    has lost that record. The verification then reports the loss, which it could not tell from archiving otherwise.
    """
    firsts = {path.name: _first_of(path) for path in lookup.list_folder(folder, "*.jsonl")}
    content = {
        "cluster_id": cluster_id,
        "keys": [
            {
                "key_id": key.key_id,
                "node_id": key.node_id,
                "ed25519": key.ed25519_public_key.hex(),
                "mldsa65": key.mldsa65_public_key.hex(),
            }
            for key in keys
        ],
        "anchors": [_encode_anchor(anchor) for anchor in anchors],
        "heads": [_encode_anchor(each.calls) for each in heads if each.calls.key_id],
        "ends": [{"length": h.mutations_length, "head": h.mutations_head.hex()} for h in heads],
        "first_records": {**firsts, **(missing_firsts or {})},
    }
    (folder / ANCHORS_FILE).write_text(json.dumps(content, indent=1) + "\n", encoding="ascii", newline="\n")


def _first_of(path: Path) -> int:
    with path.open("rb") as file:
        return number_of(file.readline())


def check(folder: Path, trusted: Collection[str] = (), progress: Report | None = None) -> list[AuditVerdict]:
    """Verifies each chain of an export. `trusted`: ids of the audit keys to trust; empty: all in the export.

    `progress` gets the verified and the total bytes of the current file. Raises ExportInvalid if the folder is
    not an export.
    """
    try:
        return _check(folder, trusted, progress)
    except CryptoError as error:
        raise ExportInvalid(f"{folder}: invalid cluster id or node id: {error}") from None


def _check(folder: Path, trusted: Collection[str], progress: Report | None) -> list[AuditVerdict]:
    anchors = read_anchors(folder)
    try:
        names = [path.name for path in lookup.list_folder(folder, f"{CALLS}-*.jsonl")]
        has_mutations = lookup.is_file(folder / f"{MUTATIONS}.jsonl")
    except OSError as error:
        raise ExportInvalid(f"{error.filename}: cannot be read: {error.strerror}") from None
    if not has_mutations:
        raise ExportInvalid(
            f"{folder}: {MUTATIONS}.jsonl is missing; give a folder written by `qkms audit export`"
        )
    verdicts = [_check_mutations(_ChainReader(folder / f"{MUTATIONS}.jsonl", progress), anchors)]
    exported = {name for name in anchors.firsts if name.startswith(f"{CALLS}-")}
    exported |= {calls_file(each.node_id) for each in anchors.heads}
    for name in sorted(exported.union(names)):
        node_id = name.removeprefix(f"{CALLS}-").removesuffix(".jsonl")
        if name in names:
            verdicts.append(_check_calls(_ChainReader(folder / name, progress), node_id, anchors, trusted))
        else:
            problem = f"is missing, with all others: the export had the file {name}"
            verdicts.append(
                AuditVerdict(f"{CALLS} of {node_id}", False, 0, 0, anchors.firsts.get(name) or 1, problem)
            )
    return verdicts


def list_unexported(folder: Path) -> list[str]:
    """Returns the nodes that have an audit key, but were not asked for the export. Raises ExportInvalid."""
    anchors = read_anchors(folder)
    nodes = {*anchors.nodes, *(each.node_id for each in anchors.committed)}
    nodes -= {each.node_id for each in anchors.heads}
    return sorted(node for node in nodes if calls_file(node) not in anchors.firsts)


def _check_mutations(reader: _ChainReader, anchors: Anchors) -> AuditVerdict:
    ends = [SignedHead("", "", end, b"", b"") for end in anchors.ends]
    wanted = {f"auditAnchors/{a.node_id}/{a.head.length}/{a.head.digest.hex()}" for a in anchors.committed}
    try:
        start = reader.start(Head(0, MUTATIONS_GENESIS), anchors.firsts)
        _check_start(start, ends)
        check_chain(start, reader.lines(wanted), ends)
        if wanted and not start.length:
            raise AuditBroken(reader.count + 1, f"is missing: no record of the anchor {min(wanted)}")
    except AuditBroken as broken:
        return reader.broken(MUTATIONS, 0, broken)
    return AuditVerdict(MUTATIONS, True, reader.count, len(anchors.committed), 0, "", reader.first)


def _check_calls(reader: _ChainReader, node_id: str, anchors: Anchors, trusted: Collection[str]) -> AuditVerdict:
    name = f"{CALLS} of {node_id}"
    mine = [each for each in (*anchors.committed, *anchors.heads) if each.node_id == node_id]
    try:
        start = reader.start(Head(0, calls_genesis(anchors.cluster_id, node_id)), anchors.firsts)
        for each in mine:
            if trusted and each.key_id not in trusted:
                raise AuditBroken(each.head.length, f"is anchored with key {each.key_id}, which is not trusted")
            key = anchors.keys.get(each.key_id)
            if key is None or not signed_by(key, anchors.cluster_id, each):
                raise AuditBroken(each.head.length, "has an anchor whose signatures do not verify")
        current = {each.key_id for each in anchors.heads if each.node_id == node_id}
        anchored = [each for each in mine if each.key_id in current]
        _check_start(start, anchored)
        earlier = [
            each for each in mine if each.key_id not in current and each.head.length >= max(1, start.length)
        ]
        found = {start.length: start}
        lines = _note_heads(reader.lines(), {each.head.length for each in earlier}, found)
        check_chain(start, lines, [each for each in anchored if each.head.length > start.length])
        others = _check_earlier(earlier, found, anchors.keys)
    except AuditBroken as broken:
        return reader.broken(name, len(mine), broken)
    return AuditVerdict(name, True, reader.count, len(mine) - others, 0, "", reader.first, others)


def _note_heads(lines: Iterator[bytes], numbers: Collection[int], found: dict[int, Head]) -> Iterator[bytes]:
    """Yields the lines, and adds the heads of the records with these numbers to `found`."""
    for line in lines:
        yield line
        if numbers and (number := number_of(line)) in numbers:
            found[number] = head_of(line)


def _check_earlier(anchors: Sequence[SignedHead], found: Mapping[int, Head], key_ids: Iterable[str]) -> int:
    """Compares the anchors of a node's earlier audit keys with the heads that were found in its chain.

    The rule is the same as at a node. A key has signed this chain if one of its anchors matches. Then all of them
    must match, and so must those of every later key. A key before that may have signed a chain that was moved
    aside or lost in a rebuild.

    Args:
        key_ids: The ids of the audit keys. Those of one node are in the order of their registration.

    Returns:
        The number of the anchors that may belong to another chain.

    Raises:
        AuditBroken: An anchor of this chain does not match.
    """
    matching = {each.key_id for each in anchors if found.get(each.head.length) == each.head}
    own = set(dropwhile(lambda key_id: key_id not in matching, key_ids))
    for head in sorted((each.head for each in anchors if each.key_id in own), key=lambda head: head.length):
        if found.get(head.length) != head:
            raise AuditBroken(head.length, "does not match its anchor: the chain was truncated or rewritten")
    return sum(each.key_id not in own for each in anchors)


def _check_start(start: Head, anchored: Sequence[SignedHead]) -> None:
    """Raises AuditBroken if the first record contradicts its anchor, or comes after the last anchored one."""
    last = max((each.head.length for each in anchored), default=start.length)
    if start.length > last:
        raise AuditBroken(last, f"is missing: it was anchored, but the chain begins with record {start.length}")
    here = [each.head for each in anchored if each.head.length == start.length]
    if start.length and any(head != start for head in here):
        raise AuditBroken(start.length, "differs from the anchored one: the chain was rewritten")


class _ChainReader:
    """Reads the lines of a chain's file and counts them."""

    def __init__(self, path: Path, progress: Report | None) -> None:
        self._progress = progress
        self._path = path
        self._skip = 0
        self._line = 0
        self.count = self.first = 0

    def start(self, genesis: Head, firsts: Mapping[str, int]) -> Head:
        """The head to follow the chain from: the genesis, or the first existing record.

        Raises AuditBroken if that is not the record that the export should begin with.
        """
        with self._open() as file:
            first = file.readline().rstrip(b"\n")
        self.first = number_of(first)
        stated = firsts.get(self._path.name, 0)
        if stated and not 0 < self.first <= stated:  # archived records may have been put in front
            found = f"the chain begins with record {self.first}" if first else "the chain is empty"
            raise AuditBroken(stated, f"is missing: the export should begin with it, but {found}")
        if not first or self.first <= 1:
            return genesis
        self._skip = self._line = 1
        return head_of(first)

    def lines(self, seen: set[str] | None = None) -> Iterator[bytes]:
        """Yields the lines to verify, and removes their resources from `seen`."""
        with self._open() as file:
            for position, line in enumerate(file):
                text = line.removesuffix(b"\n")
                self._line = position + 1
                if position >= self._skip:
                    yield text
                self.count += 1
                if self._progress is not None and not self.count % 10_000:
                    self._progress(file.tell(), self._path.stat().st_size)
                if seen:
                    seen.discard(_resource(text))
        self._line = 0

    def broken(self, chain: str, anchors: int, broken: AuditBroken) -> AuditVerdict:
        """The verdict for a chain that is broken at the current line, or after the last one."""
        where = f" ({self._path.name}, line {self._line})" if self._line else f" ({self._path.name})"
        number = max(broken.number, 1)
        return AuditVerdict(chain, False, self.count, anchors, number, broken.problem + where, self.first)

    def _open(self) -> BinaryIO:
        try:
            return self._path.open("rb")
        except OSError as error:
            raise ExportInvalid(f"{self._path}: cannot be read: {error.strerror}") from None


def _resource(line: bytes) -> str:
    try:
        return str(fields_of(line).get("resource", ""))
    except ValueError:
        return ""


def _encode_anchor(anchor: AuditAnchor) -> dict[str, Any]:
    return {
        "node_id": anchor.node_id,
        "key_id": anchor.key_id,
        "length": anchor.length,
        "head": anchor.head.hex(),
        "ed25519": anchor.ed25519_signature.hex(),
        "mldsa65": anchor.mldsa65_signature.hex(),
    }


def read_anchors(folder: Path) -> Anchors:
    """Reads `anchors.json` of an export. Raises ExportInvalid."""
    path = folder / ANCHORS_FILE
    try:
        content = json.loads(path.read_text(encoding="ascii"))
        return Anchors(
            cluster_id=str(content["cluster_id"]),
            keys={
                str(key["key_id"]): AuditPublicKey(bytes.fromhex(key["ed25519"]), bytes.fromhex(key["mldsa65"]))
                for key in content["keys"]
            },
            committed=[_decode_anchor(each) for each in content["anchors"]],
            heads=[_decode_anchor(each) for each in content["heads"]],
            ends=[_decode_head(end) for end in content["ends"]],
            firsts={str(name): int(number) for name, number in content.get("first_records", {}).items()},
            nodes={str(key["node_id"]) for key in content["keys"] if "node_id" in key},
        )
    except OSError as error:
        raise ExportInvalid(f"{path}: cannot be read: {error.strerror}") from None
    except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise ExportInvalid(f"{path}: not a valid export: {type(error).__name__} {error}") from None


def _decode_anchor(content: Mapping[str, Any]) -> SignedHead:
    return SignedHead(
        str(content["node_id"]),
        str(content["key_id"]),
        _decode_head(content),
        bytes.fromhex(content["ed25519"]),
        bytes.fromhex(content["mldsa65"]),
    )


def _decode_head(content: Mapping[str, Any]) -> Head:
    length = content["length"]
    digest = bytes.fromhex(content["head"])
    if not isinstance(length, int) or not 0 <= length <= MAX_NUMBER or len(digest) != HEAD_BYTES:
        raise ValueError(f"a head needs a length of at most {MAX_NUMBER} and {HEAD_BYTES} bytes")
    return Head(length, digest)
