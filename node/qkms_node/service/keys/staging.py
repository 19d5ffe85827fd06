"""Use cases for staged versions: stage, validate, activate, abort. `evidence` supplies the voters' evidence."""

from msgspec import UNSET

from qkms_node.access.guard import Guard
from qkms_node.ledger.commands import (
    AbortVersion,
    ActivateVersion,
    Outcome,
    Request,
    StageVersion,
    ValidateVersion,
)
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.voters import Voters
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

# How long to wait for the voters' evidence. It usually takes a tenth of a second.
EVIDENCE_S = 3.0


class Staging:
    """Manages new versions that the voters validate before they are used."""

    def __init__(
        self,
        guard: Guard,
        voters: Voters,
        store: LedgerStore,
        proposer: Proposer,
        freshness: Freshness,
        materials: Materials,
    ) -> None:
        self._guard = guard
        self._voters = voters
        self._store = store
        self._proposer = proposer
        self._freshness = freshness
        self._materials = materials

    async def stage(self, request: Request, key_id: str) -> Outcome:
        """Creates a new version that waits for activation. Raises QkmsError."""
        self._guard.require(request.principal, "keys.stage", key_id)

        async def propose() -> StageVersion:
            with self._store.view() as state:
                key = state.key(key_id)
            new = await self._materials.generate(request.principal, key_id, key.algorithm)
            return StageVersion(request, key_id, new, self._voters.list_asked())

        return await self._materials.submit(propose, request)

    async def validate(self, request: Request, key_id: str, version: int) -> Outcome:
        """Declares a staged version valid, after a quorum has supplied its evidence. Raises QkmsError."""
        self._guard.require(request.principal, "keys.validate", key_id)
        await self._freshness.ensure(LINEARIZABLE)
        await self._store.wait_for(lambda state: self._voters.have_reported(state, key_id, version), EVIDENCE_S)
        return await self._proposer.execute(ValidateVersion(request, key_id, version))

    async def activate(
        self, request: Request, key_id: str, version: int, expected_primary: int, *, immediately: bool = False
    ) -> Outcome:
        """Makes a validated version the primary one. `immediately`: without waiting. Raises QkmsError."""
        self._guard.require(request.principal, "keys.activate", key_id)
        return await self._proposer.execute(
            ActivateVersion(request, key_id, version, expected_primary, immediately or UNSET)
        )

    async def abort(self, request: Request, key_id: str, version: int, reason: str) -> Outcome:
        """Aborts a staged version."""
        self._guard.require(request.principal, "keys.abort", key_id)
        return await self._proposer.execute(AbortVersion(request, key_id, version, reason))
