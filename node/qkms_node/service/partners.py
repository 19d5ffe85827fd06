"""Keys shared with another organisation: a QKD key itself becomes a staged version, on both sides.

A KME delivers each key once, and a ticket may arrive any number of times. So all that can be checked is checked
before the KME is asked, and a fetched key waits in memory until the ledger has it (`qkd.partner_link`).
"""

import asyncio
from collections.abc import Mapping
from itertools import takewhile

from msgspec.structs import replace

from qkms.access_patterns import PARTNERS
from qkms.errors import InvalidInput
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.config.partners import find_borrowed_sae
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.ticket import Ticket, is_same, read_ticket, write_ticket
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.access.quotas import check_quota
from qkms_node.ledger.apply import replay
from qkms_node.ledger.commands import DisputePartnerKey, NewVersion, Outcome, Request, StagePartnerVersion
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.keys.partners import choose_grade, find_staged, plan_version
from qkms_node.ledger.keys.records import PartnerRecord
from qkms_node.ledger.roots.records import QBER_UNREPORTED
from qkms_node.ledger.state import State
from qkms_node.service.cluster.versions import ClusterVersions
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.version_factory import VersionFactory
from qkms_node.service.keys.voters import Voters
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.link_policy import AdmittedKey
from qkms_node.service.qkd.monitoring.inheritance import AlarmInheritance
from qkms_node.service.qkd.partner_link import PartnerLink
from qkms_node.service.root_store.roots import RootStore

OTHER_NODE_S = 1.0
"""How long another node that has collected a key may take to stage it."""


class PartnerStaging:
    """Stages versions from this node's `partners`, which are given by id."""

    def __init__(
        self,
        config: Config,
        partners: Mapping[str, PartnerLink],
        guard: Guard,
        voters: Voters,
        store: LedgerStore,
        roots: RootStore,
        freshness: Freshness,
        versions: ClusterVersions,
        proposer: Proposer,
        materials: Materials,
        factory: VersionFactory,
    ) -> None:
        self._config = config
        self._partners = partners
        self._guard = guard
        self._voters = voters
        self._store = store
        self._roots = roots
        self._freshness = freshness
        self._versions = versions
        self._proposer = proposer
        self._materials = materials
        self._factory = factory
        self._disputed: set[str] = set()
        """The keys that did not match their tickets, until the ledger knows it: the quorum may be lost."""

    async def stage(self, request: Request, key_id: str, partner_id: str, text: str | None) -> Outcome:
        """Collects the QKD key that a ticket names, or draws one, and stages it. Raises QkmsError."""
        resource = PARTNERS + partner_id
        self._guard.require(request.principal, "keys.import", key_id)
        self._guard.require(request.principal, "partners.use", resource)
        with self._store.view() as state:
            if remembered := replay(state, request):
                return remembered
        link = self._partners.get(partner_id)
        if link is None:
            raise QkmsError("LINK_NOT_FOUND", f"{self._config.node.id} has no partner {partner_id}", peer=resource)

        # A node that has just been rebuilt may get this call before its maintenance loop has read the alarms.
        await AlarmInheritance(self._config.node.id, link.links, self._store, self._freshness, link.follow).step()
        await self._freshness.ensure(LINEARIZABLE)
        self._guard.still(request.principal, "keys.import", key_id)
        self._guard.still(request.principal, "partners.use", resource)
        with self._store.view() as state:
            if remembered := replay(state, request):
                return remembered
            algorithm = state.key(key_id).algorithm
            ticket = Ticket("") if text is None else _read(text, key_id, algorithm)
            if ticket.qkd_key_id and (known := find_staged(state, key_id, partner_id, ticket.qkd_key_id)):
                return _require_same(known, ticket)
            self._require_own_saes(state, link)
            root = state.active_root()
            draft = StagePartnerVersion(
                request,
                key_id,
                NewVersion(ticket.version or next_number(state, key_id), root.epoch, b"", b""),
                (),
                PartnerRecord(partner_id, ticket.qkd_key_id, ""),
                numbered_here=not ticket.version,
            )
            plan_version(state, replace(draft, qber=link.expect_qber()))
            check_quota(state, draft)
        self._versions.check(draft)
        self._roots.kek(root)  # raises if this node could not wrap the key

        # A key_ID has no line break, so no ticket can name the key that another caller has drawn.
        name = ticket.qkd_key_id.lower() or f"{request.request_id}\n{request.fingerprint.hex()}"
        try:
            key = await link.fetch(name, ticket.qkd_key_id, self._is_used)
        except QkmsError as error:
            if error.code == "TICKET_REJECTED" and (known := await self._find_staged_elsewhere(draft, ticket)):
                return _require_same(known, ticket)
            raise

        async def propose() -> StagePartnerVersion:
            return await self._complete(draft, algorithm, ticket, key)

        outcome = await self._materials.submit(propose, request)
        link.release(name)
        return _require_same(outcome, ticket)

    def count_skipped(self, key_id: str, version: int) -> int:
        """Returns how many version numbers the key skipped just before `version`, to match the number in its
        ticket.

        For example, if a key with versions 1 and 2 got version 5 from a ticket, the result is 2.
        """
        with self._store.view() as state:
            key = state.keys.get(key_id)
            if key is None or version not in (key.run_starts or ()):
                return 0
            earlier = takewhile(lambda number: number < version, iterate_numbers(state, key_id))
            return version - 1 - max(earlier, default=0)

    async def _find_staged_elsewhere(self, draft: StagePartnerVersion, ticket: Ticket) -> Outcome | None:
        """Waits a moment, and returns the outcome if another node has staged this ticket's key; otherwise None.

        The KME may lack the key because another node with this link got the same ticket a moment earlier.
        """
        await asyncio.sleep(OTHER_NODE_S)
        await self._freshness.ensure(LINEARIZABLE)
        self._guard.still(draft.request.principal, "keys.import", draft.key_id)
        with self._store.view() as state:
            return find_staged(state, draft.key_id, draft.partner.partner_id, ticket.qkd_key_id)

    async def _complete(
        self, draft: StagePartnerVersion, algorithm: str, ticket: Ticket, key: AdmittedKey
    ) -> StagePartnerVersion:
        key_id = draft.key_id
        if key.secret.wiped:
            raise QkmsError("SEALED", f"nothing was staged, because a seal has wiped QKD key {key.key_id}")
        with self._store.view() as state:
            number = ticket.version or next_number(state, key_id)
            grade = choose_grade(state.active_root())
        with VersionSecret(key.secret.reveal()) as material:
            text = write_ticket(material, key_id, algorithm, number, key.key_id)
            if differs := ticket.text and not is_same(text, ticket.text):
                self._disputed.add(key.key_id.lower())
            await self._record_dispute(key.key_id)
            if differs:
                raise _refuse_check(ticket)
            wrap = self._factory.wrap_imported if grade is Grade.IMPORTED else self._factory.wrap
            new = wrap(material, key_id, number, algorithm)
        return replace(
            draft,
            new=replace(new, algorithm=algorithm),
            voters=self._voters.list_asked(),
            partner=replace(draft.partner, qkd_key_id=key.key_id, ticket=text),
            relayed=bool(key.relays),
            qber=QBER_UNREPORTED if key.qber is None else key.qber,
        )

    async def _record_dispute(self, qkd_key_id: str) -> None:
        if qkd_key_id.lower() in self._disputed:
            await self._proposer.execute(DisputePartnerKey(qkd_key_id))
            self._disputed.discard(qkd_key_id.lower())

    def _is_used(self, qkd_key_id: str) -> bool:
        with self._store.view() as state:
            return qkd_key_id.lower() in state.partner_keys or qkd_key_id in state.qkd_key_epochs

    def _require_own_saes(self, state: State, link: PartnerLink) -> None:
        """Raises QkmsError LINK_UNUSABLE if the partner's link uses the SAE id of a present or former member.

        The configuration was checked only against the members that it lists, and others may have joined since.
        """
        members = *state.members.values(), *(former.member for former in state.former_members.values())
        if sae := find_borrowed_sae(link.section, (member.sae_id for member in members), self._config.qkd):
            raise QkmsError(
                "LINK_UNUSABLE",
                f"nothing was staged: the link to {link.peer} uses {sae}, which is or was the SAE id of a member; "
                "give both ends of the link their own",
            )


def _read(text: str, key_id: str, algorithm: str) -> Ticket:
    try:
        return read_ticket(text, key_id, algorithm)
    except InvalidInput as error:
        raise InvalidField("ticket", str(error), "TICKET_REJECTED") from None


def _require_same(outcome: Outcome, ticket: Ticket) -> Outcome:
    """Returns the outcome, or raises QkmsError TICKET_REJECTED if its version was staged with another ticket.

    The ledger recognises a QKD key by its key_ID, so an earlier call may have staged the same key under another
    version number.
    """
    assert outcome.version is not None
    assert outcome.version.partner is not None
    if ticket.text and not is_same(outcome.version.partner.ticket, ticket.text):
        raise QkmsError(
            "TICKET_REJECTED",
            f"QKD key {ticket.qkd_key_id} is version {outcome.version.version} here already, with another ticket; "
            "compare `qkms keys versions` on both sides",
        )
    return outcome


def _refuse_check(ticket: Ticket) -> QkmsError:
    return QkmsError(
        "TICKET_REJECTED",
        f"QKD key {ticket.qkd_key_id} does not match the ticket: it is forged, or the KMEs have delivered "
        "different keys; compare it with the partner's, and if it is right, let the partner abort and draw again",
    )
