"""Certificates are issued, renewed, reported and revoked in any order, and a model says which are valid."""

from dataclasses import dataclass

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import NODES, request, seeded
from qkms.serials import build_serial, format_serial, read_lineage
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.matching import find_revocation
from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.members.cluster_version import RELEASE_0_14
from qkms_node.ledger.members.records import MemberRecord, MemberRole, SettingsRecord

ROOT = "0" * 64
OF_NODE_2 = ("2" * 64, "3" * 64, "4" * 64)
PRINCIPALS = st.sampled_from(("alice", "bob"))
INTERMEDIATES = st.sampled_from(("1" * 64, *OF_NODE_2))
LIFETIME_MS = 1_000


@dataclass
class Issued:
    id: CertificateId
    family: int
    expire_ms: int
    is_known: bool = False


class CertificatesInAnyOrder(LedgerMachine):
    COMMANDS = frozenset(
        {
            c.ReportSettings,
            c.RevokeCertificates,
            c.RecordCertificates,
            c.CreateToken,
            c.CreateGrant,
            c.RemoveMember,
            c.AdvanceTime,
        }
    )

    def __init__(self):
        super().__init__()
        self.issued = []
        self.families = set()
        self.issuers = set()
        self.cutoffs = {}
        self.logins = {}
        self.of_operators = {}
        self.holdings = {}
        """By id of a token or grant: its principals, and when it was made."""
        self.held = [OF_NODE_2[0]]
        """The CAs that node-2 has reported, the present one last."""
        self.spared = None
        """After the removal of node-2: the certificates that were known then."""

    def beginning(self):
        world = seeded()
        world.do(c.BootstrapMembers(tuple(MemberRecord(n, n, n, n, MemberRole.VOTER) for n in NODES)))
        world.do(c.RaiseVersion(RELEASE_0_14))
        world.do(c.ReportSettings("node-2", SettingsRecord("", ("signing",), "keyfile", ca_key=OF_NODE_2[0])))
        return world

    def add(self, principal, family, first_issue_ms, issuer):
        number = len(self.issued)
        serial = format_serial(build_serial(family.to_bytes(6), first_issue_ms, number.to_bytes(5)))
        certificate = CertificateId(f"{number:064x}", serial, principal, first_issue_ms, (issuer, ROOT))
        self.issued.append(Issued(certificate, family, self.world.time_ms + LIFETIME_MS))

    def is_revoked(self, one):
        is_old = one.id.first_issue_ms < self.cutoffs.get(one.id.principal, 0)
        is_unknown = self.spared is not None and one.id.fingerprint not in self.spared
        if is_unknown and one.id.issuers[0] in self.held:
            return True
        return is_old or one.family in self.families or one.id.issuers[0] in self.issuers

    def revoke(self, selector, changes):
        def is_covered(one):
            if selector.serial:
                return read_lineage(one.id.serial) == read_lineage(selector.serial)
            is_old = one.id.principal == selector.principal and one.id.first_issue_ms < selector.issued_before_ms
            return is_old or selector.issuer in one.id.issuers

        self.do(c.RevokeCertificates(request(), selector, administrators=("operator",)), changes=changes)
        self.of_operators = {name: one for name, one in self.of_operators.items() if not is_covered(one)}

    @rule(principal=PRINCIPALS, issuer=INTERMEDIATES)
    def issue(self, principal, issuer):
        self.add(principal, len(self.issued), self.world.time_ms, issuer)

    @rule(data=st.data(), issuer=INTERMEDIATES)
    @precondition(lambda self: self.issued)
    def renew(self, data, issuer):
        old = data.draw(st.sampled_from(self.issued))
        self.add(old.id.principal, old.family, old.id.first_issue_ms, issuer)

    @rule(data=st.data())
    @precondition(lambda self: self.issued)
    def report(self, data):
        one = data.draw(st.sampled_from(self.issued))
        reported = c.ReportedCertificate(one.id, one.expire_ms, Source.FIRST_USE)
        self.do(c.RecordCertificates("node-1", (reported,)), changes=False)
        one.is_known = True
        if self.spared:  # An expired certificate leaves the inventory.
            expired = {each.id.fingerprint for each in self.issued if each.expire_ms <= self.world.time_ms}
            self.spared -= expired
        valid = {each.id.fingerprint for each in self.issued if each.expire_ms > self.world.time_ms}
        assert set(self.world.state.certificates) == valid & {e.id.fingerprint for e in self.issued if e.is_known}

    @rule(data=st.data())
    @precondition(lambda self: self.issued)
    def log_in(self, data):
        one = data.draw(st.sampled_from(self.issued))
        name = f"{len(self.logins):032x}"
        principal = one.id.principal
        command = c.CreateToken(request(principal=principal), name, principal, 10**9, certificate=one.id)
        if self.do(command, "PERMISSION_DENIED" if self.is_revoked(one) else "").changed:
            self.logins[name] = one

    @rule(data=st.data())
    @precondition(lambda self: self.issued)
    def revoke_by_serial(self, data):
        one = data.draw(st.sampled_from(self.issued))
        self.revoke(Selector(serial=one.id.serial), one.family not in self.families)
        self.families.add(one.family)

    @rule(principal=PRINCIPALS, ago_ms=st.sampled_from((0, 1, 400, 6_000)))
    def revoke_by_principal(self, principal, ago_ms):
        cutoff = self.world.time_ms - ago_ms
        earlier = self.cutoffs.get(principal, 0)
        self.revoke(Selector(principal=principal, issued_before_ms=cutoff), cutoff > earlier)
        self.cutoffs[principal] = max(cutoff, earlier)
        for name, (principals, create_ms) in list(self.holdings.items()) if cutoff > earlier else ():
            if principal in principals and create_ms <= cutoff:
                del self.holdings[name]

    @rule(data=st.data())
    @precondition(lambda self: self.issued)
    def issue_token_to_an_operator(self, data):
        one = data.draw(st.sampled_from(self.issued))
        name = f"e{self.world.state.revision:031x}"
        command = c.CreateToken(request(principal=one.id.principal), name, "operator", 10**9, certificate=one.id)
        if self.do(command, "PERMISSION_DENIED" if self.is_revoked(one) else "").changed:
            self.of_operators[name] = one

    @rule(principal=PRINCIPALS)
    def issue_token(self, principal):
        name = f"f{self.world.state.revision:031x}"
        self.do(c.CreateToken(request(principal="admin"), name, principal, 10**9))
        self.holdings[name] = (principal,), self.world.time_ms

    @rule(grantor=st.sampled_from(("alice", "admin")), grantee=PRINCIPALS)
    def grant(self, grantor, grantee):
        name = f"g{self.world.state.revision}"
        self.do(c.CreateGrant(request(principal=grantor), name, grantee, ("crypto.decrypt",), ("a",), (), 10**9))
        self.holdings[name] = (grantor, grantee), self.world.time_ms

    @rule(ca_key=st.sampled_from(OF_NODE_2))
    @precondition(lambda self: self.spared is None)
    def replace_the_ca(self, ca_key):
        settings = SettingsRecord("", ("signing",), "keyfile", ca_key=ca_key)
        self.do(c.ReportSettings("node-2", settings), changes=ca_key != self.held[-1])
        self.held.append(ca_key)

    @rule()
    @precondition(lambda self: self.spared is None)
    def remove_the_signing_node(self):
        self.spared = set(self.world.state.certificates)
        self.do(c.RemoveMember(request(), "node-2"))
        self.pass_time(1)

    @rule()
    def revoke_by_issuer(self):
        self.revoke(Selector(issuer="1" * 64), not self.issuers)
        self.issuers.add("1" * 64)

    @rule(later_ms=st.sampled_from((1, 400, LIFETIME_MS)))
    def wait(self, later_ms):
        self.pass_time(later_ms)

    @invariant()
    def agrees_with_the_model(self):
        state = self.world.state
        for one in self.issued:
            assert (find_revocation(state, one.id) is not None) == self.is_revoked(one), one
        logins = {name for name, one in self.logins.items() if not self.is_revoked(one)}
        # A certificate that was spared counts as revoked once it has left the inventory, but keeps its logins.
        pruned = {
            name
            for name, one in self.logins.items()
            if one.id.issuers[0] in self.held and self.spared is not None and one.expire_ms <= self.world.time_ms
        }
        assert {*state.tokens, *state.grants} - pruned == {*logins, *self.holdings, *self.of_operators} - pruned
