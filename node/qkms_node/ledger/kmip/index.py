"""Finds KMIP objects by their names and by the values in their attributes.

The index is derived from the keys, and is not replicated. It holds hashes of values, whichever attribute they are
in, so it only narrows a search: callers compare the objects themselves.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip import labels
from qkms_node.ledger.kmip.labels import HEADER_BYTES, DamagedLabels, split_items

_STRUCTURE = b"\x01"
_ENUMERATION = b"\x05"
_UNSELECTIVE = (bytes.fromhex("42000a"), bytes.fromhex("42009d"))
"""The tags of a custom attribute's name and vendor, which many objects share."""


class ObjectIndex:
    """Maps the hash of each searchable value to the ids of the objects that have it.

    A single id is stored as a string, and several as the keys of a dict. Unlike a set, neither is tracked by the
    garbage collector.
    """

    __slots__ = ("_all", "_by_term")

    def __init__(self) -> None:
        self._all: dict[str, None] = {}
        self._by_term: dict[int, str | dict[str, None]] = {}

    def add(self, key: KeyRecord) -> None:
        """Indexes a key if it is an object."""
        if not labels.is_object(key):
            return
        self._all[key.key_id] = None
        for term in _hash_terms(key):
            ids = self._by_term.setdefault(term, key.key_id)
            if isinstance(ids, dict):
                ids[key.key_id] = None
            elif ids != key.key_id:
                self._by_term[term] = dict.fromkeys((ids, key.key_id))

    def remove(self, key: KeyRecord) -> None:
        """Reverses `add`."""
        if not labels.is_object(key):
            return
        del self._all[key.key_id]
        for term in _hash_terms(key):
            ids = self._by_term[term]
            if isinstance(ids, dict) and len(ids) > 1:
                del ids[key.key_id]
            else:
                del self._by_term[term]

    def find(self, terms: Iterable[bytes]) -> list[str]:
        """Returns the ids of the candidates for a search: the objects that have the rarest of the terms.

        Without any terms, it returns the ids of all objects.
        """
        found = (self._by_term.get(hash(term), ()) for term in terms)
        groups: list[Collection[str]] = [(ids,) if isinstance(ids, str) else ids for ids in found]
        rarest = min(groups or [self._all], key=len)
        return list(rarest)


def list_terms(attribute: bytes) -> Iterator[bytes]:
    """Yields the values by which an attribute, given as TTLV, can be found."""
    for item in split_items(attribute[HEADER_BYTES:]) if attribute[3:4] == _STRUCTURE else (attribute,):
        if item[3:4] != _ENUMERATION and item[:3] not in _UNSELECTIVE:
            yield item[HEADER_BYTES : HEADER_BYTES + int.from_bytes(item[4:HEADER_BYTES])]


def _hash_terms(key: KeyRecord) -> set[int]:
    texts = [
        text for label, text in key.labels.items() if label == labels.GROUP or label.startswith(labels.CUSTOM)
    ]
    attributes: tuple[bytes, ...] = ()
    if key.kmip:
        texts += (name.value for name in key.kmip.names)
        attributes = key.kmip.attributes
    else:
        texts.append(labels.read_name(key.labels))
        with suppress(DamagedLabels):
            attributes = labels.read_metadata(key.labels)
    return {*(hash(text.encode()) for text in texts), *(hash(t) for each in attributes for t in list_terms(each))}
