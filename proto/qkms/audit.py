"""The audit chains: record format, hash links, signed heads, and their verification.

    line   = body without its last "}" || ,"h":"<head in hexadecimal>"}
    head_n = SHA-256(LP("qkms/audit-link/v1", head_{n-1}) || body_n)

A body is one JSON object in ASCII without line breaks; its field `n` counts from 1.
The hash covers the exact bytes of the line, so any change is detected, even of the
spelling. head_0 binds the MUTATIONS chain to its label, and a CALLS chain to its
cluster and node.

An anchor consists of two signatures, Ed25519 (RFC 8032) and ML-DSA-65 (FIPS 204), over
LP("qkms/audit-anchor/v1", cluster, node, key_id, length, head). Both must verify, so
an anchor is secure as long as either scheme is. The chain alone reveals changes in the
middle; only an anchor reveals that the end was truncated or the whole chain rewritten.

Pure; used by clients and nodes. Files and access control are handled elsewhere.
"""

import hashlib
import json
from binascii import hexlify
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA65PublicKey

from qkms.crypto import labels

HEAD_BYTES = 32
KEY_ID_BYTES = 16
MAX_NUMBER = 2**63 - 1
_MARK = b',"h":"'
_LINK = labels.lp(labels.AUDIT_LINK) + HEAD_BYTES.to_bytes(2, "big")
"""LP(label, head) up to the head, whose length is fixed."""
_SUFFIX = len(_MARK) + 2 * HEAD_BYTES + len(b'"}')

MUTATIONS_GENESIS = hashlib.sha256(labels.lp(labels.AUDIT_MUTATIONS)).digest()
"""head_0 of the chain in the ledger."""

DISABLED_CODES = ("VERSION_DISABLED", "KEY_DISABLED")
"""The codes of a call that needs a disabled version. Nodes record each such call."""

DETAIL_PART = "detail_part"
"""The method of the records that follow a mutation whose arguments are too long for its own record."""

CANNOT_BE_READ = "cannot be read"
"""How the problem in a node's verdict begins if a read has failed, so that the chain's state is unknown."""


class AuditBroken(Exception):
    """An audit chain is broken: `number` is the first wrong record, `problem` describes the error."""

    code = "AUDIT_BROKEN"

    def __init__(self, number: int, problem: str) -> None:
        super().__init__(f"record {number}: {problem}")
        self.number = number
        self.problem = problem


@dataclass(frozen=True)
class Head:
    """The head of a chain: its `length` in records, and the SHA-256 (32 bytes) after the last one."""

    length: int
    digest: bytes


@dataclass(frozen=True)
class SignedHead:
    """A head of the call log of `node_id`, signed by its audit key `key_id`."""

    node_id: str
    key_id: str
    head: Head
    ed25519_signature: bytes
    mldsa65_signature: bytes


@dataclass(frozen=True)
class AuditPublicKey:
    """The public halves of an audit key: 32 and 1952 bytes."""

    ed25519: bytes
    mldsa65: bytes

    @cached_property
    def key_id(self) -> str:
        """The first 16 bytes, in hexadecimal, of the SHA-256 over both halves."""
        halves = labels.lp(labels.AUDIT_KEY, self.ed25519, self.mldsa65)
        return hashlib.sha256(halves).digest()[:KEY_ID_BYTES].hex()


def calls_genesis(cluster_id: str, node_id: str) -> bytes:
    """head_0 of a node's call log; it differs for every node and cluster, so their records cannot be swapped."""
    return hashlib.sha256(labels.lp(labels.AUDIT_CALLS, cluster_id, node_id)).digest()


def append(head: Head, fields: Mapping[str, Any] | bytes) -> tuple[bytes, Head]:
    """Returns the line of the next record, without a line break, and the head after it.

    `fields` may be encoded already: a JSON object without its first brace.
    """
    text = fields if isinstance(fields, bytes) else json.dumps(fields, separators=(",", ":")).encode()[1:]
    [line], after = extend(head, [text])
    return line, after


def extend(head: Head, records: Iterable[bytes]) -> tuple[list[bytes], Head]:
    """Like `append`, for many encoded records."""
    lines = []
    number = head.length
    digest = head.digest
    for text in records:
        number += 1
        body = b'{"n":%d,%b' % (number, text)
        digest = hashlib.sha256(_LINK + digest + body).digest()
        lines.append(b"".join((body[:-1], _MARK, hexlify(digest), b'"}')))
    return lines, Head(number, digest)


def number_of(line: bytes) -> int:
    """Reads the number of a record from its line, unverified; at most MAX_NUMBER, 0 if there is none."""
    digits, _, _ = line.removeprefix(b'{"n":').partition(b",")
    if not digits.isdigit():
        return 0
    # Python refuses to read a number of more than 4,300 digits.
    return int(digits) if len(digits) < len(str(MAX_NUMBER)) else MAX_NUMBER


def fields_of(line: bytes) -> dict[str, Any]:
    """The fields of a line. Raises ValueError if it is not a JSON object or is nested too deeply."""
    try:
        fields = json.loads(line)
    except RecursionError:
        raise ValueError("the audit record is nested too deeply") from None
    if not isinstance(fields, dict):
        raise ValueError("the audit record is not a JSON object")
    return fields


def head_of(line: bytes) -> Head:
    """Reads the head from a line, unverified. Raises AuditBroken."""
    number = number_of(line)
    if len(line) <= _SUFFIX or line[-_SUFFIX:][: len(_MARK)] != _MARK or line[-2:] != b'"}' or not number:
        raise AuditBroken(number, "is not a record of this format")
    digits = line[-_SUFFIX + len(_MARK) : -2]
    try:
        digest = bytes.fromhex(digits.decode("ascii"))
    except ValueError:
        raise AuditBroken(number, "has no hash") from None
    # Accept only lower case; otherwise a change of case would go unnoticed.
    if digest.hex().encode() != digits:
        raise AuditBroken(number, "has a hash that is not in lower case")
    return Head(number, digest)


def follow(head: Head, line: bytes) -> Head:
    """Verifies that `line` is the next record after `head`, and returns the new head. Raises AuditBroken."""
    expected = head.length + 1
    try:
        claimed = head_of(line)
    except AuditBroken as broken:
        raise AuditBroken(expected, broken.problem) from None
    if claimed.length != expected:
        raise AuditBroken(expected, f"is missing or out of order: record {claimed.length} is in its place")
    if _link(head.digest, line[:-_SUFFIX] + b"}") != claimed.digest:
        raise AuditBroken(expected, "does not match its hash: it, or the record before it, was altered")
    return claimed


def take_following(head: Head, lines: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the lines as long as each is the next record. It is faster than `follow`, which explains a fault."""
    digest = head.digest
    for number, line in enumerate(lines, head.length + 1):
        digest = hashlib.sha256(b"".join((_LINK, digest, line[:-_SUFFIX], b"}"))).digest()
        if line[-_SUFFIX:] != _MARK + hexlify(digest) + b'"}' or not line.startswith(b'{"n":%d,' % number):
            return
        yield line


def check_chain(start: Head, lines: Iterable[bytes], anchors: Iterable[SignedHead] = ()) -> Head:
    """Verifies `lines` from `start` on, compares them with the heads of `anchors`, and returns the last head.

    Check the signatures of the anchors with `signed_by`. Raises AuditBroken with the first record that is
    wrong, or that is missing although an anchor covers it.
    """
    wanted: dict[int, list[bytes]] = {}
    for anchor in anchors:
        wanted.setdefault(anchor.head.length, []).append(anchor.head.digest)
    head = start
    _require_anchored(head, wanted)
    for line in lines:
        head = follow(head, line)
        _require_anchored(head, wanted)
    missing = [length for length in wanted if length > head.length]
    if missing:
        raise AuditBroken(head.length + 1, f"is missing: {max(missing)} records were anchored")
    return head


def _require_anchored(head: Head, wanted: Mapping[int, list[bytes]]) -> None:
    if any(digest != head.digest for digest in wanted.get(head.length, ())):
        raise AuditBroken(head.length, "does not match its anchor: the chain was rewritten")


def statement(cluster_id: str, node_id: str, key_id: str, head: Head) -> bytes:
    """The message that an anchor's signatures cover."""
    return labels.lp(labels.AUDIT_ANCHOR, cluster_id, node_id, key_id, head.length, head.digest)


def signed_by(key: AuditPublicKey, cluster_id: str, signed: SignedHead) -> bool:
    """Returns True if both signatures of `signed` are valid under `key`; False also for malformed ids and keys."""
    try:
        if key.key_id != signed.key_id:
            return False
        data = statement(cluster_id, signed.node_id, signed.key_id, signed.head)
        Ed25519PublicKey.from_public_bytes(key.ed25519).verify(signed.ed25519_signature, data)
        MLDSA65PublicKey.from_public_bytes(key.mldsa65).verify(signed.mldsa65_signature, data)
    except InvalidSignature, ValueError:
        return False
    return True


def _link(previous: bytes, body: bytes) -> bytes:
    return hashlib.sha256(_LINK + previous + body).digest()
