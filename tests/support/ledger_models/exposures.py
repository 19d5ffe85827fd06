"""Random commands on roots and keys, against a model of an attacker who breaks public keys."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from msgspec import UNSET

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import NODES, LedgerWorld, request, share
from ledgers.sites_world import found
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_4
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.recovery import present_set


def wrap(epoch: int) -> c.WrappedSecret:
    return c.WrappedSecret(epoch, b"commitment-%d" % epoch, b"secret under %d" % epoch)


def setting(set_id: str, expected: str = "", epoch: int = 0) -> c.SetRecovery:
    return c.SetRecovery(request(), set_id, expected, 2, 3, b"m", b"x", wrap(epoch) if epoch else UNSET)


def protected() -> LedgerWorld:
    """The set s1 has its secret under epoch 1, which was seeded at cluster version 12."""
    world = found(*NODES, version=RELEASE_0_4)
    world.root(1)
    assert world.do(setting("s1", epoch=1)).changed
    return world


class ExposuresInAnyOrder(LedgerMachine):
    """`known`: the roots that the attacker has. `under`: every root that the current secret has been under."""

    COMMANDS = frozenset(
        {
            *(c.SetRecovery, c.RemoveRecovery, c.RewrapSecret, c.ExposeRoots, c.WrapToRecovery),
            *(c.StageRoot, c.ConfirmRoot, c.ActivateRoot, c.DestroyRoot),
        }
    )

    def __init__(self) -> None:
        super().__init__()
        self.in_use = {1}
        self.with_qkd = {1}
        self.last = 1
        self.present = "s1"
        self.removed = ""
        self.sets = 1
        self.requested = False
        self.under = [1]
        self.known: set[int] = set()

    def beginning(self) -> LedgerWorld:
        return protected()

    def is_safe(self) -> bool:
        return bool(self.under) and self.known.isdisjoint(self.under)

    def attack(self) -> None:
        if self.present and not self.is_safe():
            self.known |= self.in_use & self.with_qkd

    @rule(qkd=st.sampled_from((True, True, False)))
    def rotate(self, qkd: bool) -> None:
        epoch = self.last + 1
        ids = (f"q{epoch}",) if qkd else ()
        commitment = b"commitment-%d" % epoch
        shares = {node: share(node, qkd_key_id="".join(ids)) for node in NODES[1:]}
        grade = Grade.QKD_PQC if qkd else Grade.PQC
        self.do(c.StageRoot(epoch, self.last, grade, "node-1", commitment, ids, NODES, shares))
        for node in NODES[:2]:
            self.do(c.ConfirmRoot(epoch, node, commitment))
        self.do(c.WrapToRecovery(epoch, self.present or "none", b"sealed"), changes=bool(self.present))
        self.do(c.ActivateRoot(epoch))
        self.last = epoch
        self.requested = False
        self.in_use.add(epoch)
        self.with_qkd |= {epoch} if qkd else set()
        self.attack()

    @precondition(lambda self: len(self.in_use) > 1)
    @rule()
    def destroy_the_oldest(self) -> None:
        epoch = min(self.in_use)
        is_needed = self.under[-1:] == [epoch]
        self.do(c.DestroyRoot(epoch), "EPOCH_IN_USE" if is_needed else "")
        self.in_use -= set() if is_needed else {epoch}

    @rule(expected=st.sampled_from(("present", "removed", "other")))
    def remove(self, expected: str) -> None:
        name = getattr(self, expected, "other")
        fits = name in (self.present, self.present or self.removed)
        changes = bool(self.present) or not self.requested
        self.do(c.RemoveRecovery(request(), name), "" if fits else "RECOVERY_CONFLICT", changes=changes)
        if fits:
            self.present, self.removed, self.under, self.requested = "", self.present or self.removed, [], True

    @rule(back=st.sampled_from((None, 0, 0, 0, 1)))
    def set_key(self, back: int | None) -> None:
        """`back`: how many epochs before the active one the secret is; None: there is no secret."""
        epoch = 0 if back is None else self.last - back
        refusal = ""
        if not epoch and self.is_safe():
            refusal = "RECOVERY_CONFLICT"
        elif epoch and epoch not in self.in_use & self.with_qkd:
            refusal = "EPOCH_CONFLICT"
        self.do(setting(f"s{self.sets + 1}", self.present or self.removed, epoch), refusal)
        if not refusal:
            self.sets += 1
            self.present = f"s{self.sets}"
            self.removed = ""
            self.under = [epoch] if epoch else []
            self.attack()

    @rule(is_current=st.sampled_from((True, True, False)))
    def rewrap(self, is_current: bool) -> None:
        moves = is_current and bool(self.under) and self.under[-1] < self.last and self.last in self.with_qkd
        self.do(c.RewrapSecret(self.present if is_current else "other", wrap(self.last)), changes=moves)
        self.under += [self.last] if moves else []

    @rule()
    def save_without_a_secret(self) -> None:
        roots = self.in_use & self.with_qkd
        self.do(c.ExposeRoots(request()), changes=bool(roots - self.known))
        self.known |= roots

    @invariant()
    def the_ledger_knows_what_the_attacker_has(self) -> None:
        state = self.world.state
        exposed = exposure.find_exposed_epoch(state)
        assert all(epoch <= exposed for epoch in self.known)
        assert {epoch for epoch in self.in_use & self.with_qkd if epoch <= exposed} <= self.known
        assert (present_set(state), exposure.get_exposure(state).removed_set) == (self.present, self.removed)
        assert exposure.has_safe_secret(state) == self.is_safe()
