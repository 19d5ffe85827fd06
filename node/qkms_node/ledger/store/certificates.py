"""The table of the inventory, with its indexes."""

from bisect import bisect_left, insort

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.certificates.records import CertificateRecord
from qkms_node.ledger.store.counted import NameTable


class CertificateTable(NameTable[CertificateRecord]):
    """Certificates by fingerprint.

    `by_expiry`: (expire_ms, fingerprint) of all, ascending. `by_principal`: the same for each principal.
    `in_use`: the fingerprints that each node has reported as its own.
    """

    __slots__ = ("by_expiry", "by_principal", "in_use")

    def __init__(self) -> None:
        super().__init__(external=lambda _, record: record.id.principal.startswith(EXTERNAL))
        self.by_expiry: list[tuple[int, str]] = []
        self.by_principal: dict[str, list[tuple[int, str]]] = {}
        self.in_use: dict[str, set[str]] = {}

    def _count_in(self, key: str, value: CertificateRecord) -> None:
        super()._count_in(key, value)
        insort(self.by_expiry, (value.expire_ms, key))
        insort(self.by_principal.setdefault(value.id.principal, []), (value.expire_ms, key))
        if value.in_use_ms:
            self.in_use.setdefault(value.node_id, set()).add(key)

    def _forget(self, key: str) -> None:
        super()._forget(key)
        old = self.get(key)
        if old is None:
            return
        own = self.by_principal[old.id.principal]
        for index in (self.by_expiry, own):
            del index[bisect_left(index, (old.expire_ms, key))]
        if not own:
            del self.by_principal[old.id.principal]
        if old.in_use_ms:
            self.in_use[old.node_id].remove(key)
