"""The table of the inventory, with its indexes."""

from bisect import bisect_left, insort

from qkms.access_patterns import EXTERNAL
from qkms.serials import read_lineage
from qkms_node.ledger.certificates.records import CertificateId, CertificateRecord
from qkms_node.ledger.store.access import FollowedTable


class CertificateTable(FollowedTable[CertificateRecord]):
    """The certificates of the inventory, by fingerprint.

    Attributes:
        by_expiry: The pair (expire_ms, fingerprint) of every certificate, in ascending order.
        by_principal: Such a list for each principal.
        in_use: For each node, the fingerprints that it has reported as its own.
    """

    __slots__ = ("_by_lineage", "by_expiry", "by_principal", "in_use")

    def __init__(self) -> None:
        super().__init__(external=lambda _, record: record.id.principal.startswith(EXTERNAL))
        self.by_expiry: list[tuple[int, str]] = []
        self.by_principal: dict[str, list[tuple[int, str]]] = {}
        self.in_use: dict[str, set[str]] = {}
        self._by_lineage: dict[tuple[str, str], set[str]] = {}

    def list_lineage(self, certificate: CertificateId) -> list[CertificateRecord]:
        """The records with the principal and lineage of a certificate, in no fixed order."""
        return [self[key] for key in self._by_lineage.get(_lineage_of(certificate), ())]

    def _count_in(self, key: str, value: CertificateRecord) -> None:
        super()._count_in(key, value)
        insort(self.by_expiry, (value.expire_ms, key))
        insort(self.by_principal.setdefault(value.id.principal, []), (value.expire_ms, key))
        self._by_lineage.setdefault(_lineage_of(value.id), set()).add(key)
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
        lineage = _lineage_of(old.id)
        self._by_lineage[lineage].remove(key)
        if not self._by_lineage[lineage]:
            del self._by_lineage[lineage]
        if old.in_use_ms:
            self.in_use[old.node_id].remove(key)


def _lineage_of(certificate: CertificateId) -> tuple[str, str]:
    return certificate.principal, read_lineage(certificate.serial)
