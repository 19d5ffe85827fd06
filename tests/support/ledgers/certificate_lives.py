"""Lets certificates be issued, used and renewed over months, with the ledger's rules and in virtual time."""

import time

from ledgers.ledger_world import LedgerWorld
from qkms.serials import build_serial, format_serial
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import CertificateId, Source
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.service.certificates.uses import GATHER_S, Uses

DAY_MS = 86_400_000
START_MS = 1_893_456_000_000  # day 0 is 2030-01-01
DATABASE = "spiffe://example/service/database"


class Lives:
    """One node's ledger and clock. `entries` has the commands with which the node has reported uses."""

    def __init__(self, monkeypatch, version=SUPPORTED):
        self.world = LedgerWorld(time_ms=START_MS)
        self.state = self.world.state
        monkeypatch.setattr(time, "time", lambda: self.world.time_ms / 1000)
        self.world.do(c.RaiseVersion(version))
        self.uses = Uses()
        self.entries = []
        self._count = 0

    def on(self, day):
        """Moves the clock, but not the ledger."""
        self.world.time_ms = max(self.world.time_ms, START_MS + int(day * DAY_MS))
        return self

    def issue(self, principal=DATABASE, days=90, ca="ca"):
        return self._record(principal, self.world.time_ms, days, ca, Source.REGISTERED)

    def renew_with_ca(self, old, days=90):
        return self._record(old.principal, old.first_issue_ms, days, "ca", Source.REGISTERED)

    def renew(self, old, days=90):
        """A node signs a renewal."""
        self.use(old)
        return self._record(old.principal, old.first_issue_ms, days, "ca", Source.RENEWED, old.fingerprint)

    def use(self, certificate):
        """One call, after which the node has time to report it."""
        if SUPPORTED in self.state.cluster_versions:
            self.uses.note(certificate.fingerprint)
            for _ in range(2):
                self.report()
                self.world.time_ms += GATHER_S * 1000

    def report(self):
        self.uses.select(self.state)
        if self.uses.due:
            self.entries.append(c.RecordCertificates("node-1", (), tuple(self.uses.due.items())))
            self.world.do(self.entries[-1])
            self.uses.due.clear()

    def prune(self):
        self.world.do(c.RecordCertificates("node-1", ()))

    def _record(self, principal, first_ms, days, ca, source, renews=""):
        self._count += 1
        serial = format_serial(build_serial(first_ms.to_bytes(6), first_ms, self._count.to_bytes(5)))
        certificate = CertificateId(f"{self._count:064x}", serial, principal, first_ms, (ca,))
        reported = c.ReportedCertificate(certificate, self.world.time_ms + days * DAY_MS, source, renews)
        self.world.do(c.RecordCertificates("node-1", (reported,)))
        return certificate
