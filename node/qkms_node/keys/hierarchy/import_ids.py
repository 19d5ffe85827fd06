"""Encodes a key's algorithm in the id of an import, so that a cluster that exports a version can check it.

Wrapped material does not name its algorithm, and an HMAC key accepts almost any bytes. So the importing node
cannot notice that it was sent material of another algorithm, and the exporting cluster has to. The id therefore
ends in a hash of its random part and the algorithm. It remains a UUID, which nodes of every release accept. This
guards against mistakes, not against attackers.
"""

import hashlib

from qkms_node.keys.algorithms import ALGORITHMS

_MARK_DIGITS = 12


def mark_import_id(uuid: str, algorithm: str) -> str:
    """Turns a random UUID into the id for an import into a key of this algorithm."""
    start = uuid[:-_MARK_DIGITS]
    return start + hashlib.sha256(f"{start}{algorithm}".encode()).hexdigest()[:_MARK_DIGITS]


def find_import_algorithm(import_id: str) -> str | None:
    """Returns the algorithm that an import expects; None if its id does not say, as before 0.6.0."""
    return next((algorithm for algorithm in ALGORITHMS if mark_import_id(import_id, algorithm) == import_id), None)
