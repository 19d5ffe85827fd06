"""Seals and unseals this node.

Sealing must work without a quorum or a token, so it wipes memory first and informs the cluster afterwards. A node
that keeps nothing on disk (mode `peers`) reports to the ledger that it no longer holds the roots. A leader
transfers leadership.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import structlog

from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.service.cluster.successors import Successors
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_epochs.voter import Voter
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.seal import SealError, SealRejected, SecretNeeded

log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class SealView:
    """Seal state of this node; see SealStatus in cluster.proto."""

    mode: str
    sealed: bool
    reason: str
    needs_secret: bool
    stored: bool


class NodeSeal:
    """Seals and unseals this node, and reports the state."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        replica: Replica,
        store: LedgerStore,
        roots: RootStore,
        voter: Voter,
        successors: Successors,
    ) -> None:
        self._node_id = config.node.id
        self._own_name = f"spiffe://{config.tls.trust_domain}/node/{config.node.id}"
        self._guard = guard
        self._replica = replica
        self._store = store
        self._roots = roots
        self._voter = voter
        self._successors = successors
        self._sealing = asyncio.Lock()

    def view(self) -> SealView:
        """Returns the current seal state."""
        roots = self._roots
        return SealView(
            mode=roots.mode,
            sealed=roots.sealed,
            reason=roots.reason if roots.sealed else roots.token_problem,
            needs_secret=roots.needs_secret,
            stored=roots.stored,
        )

    async def seal(self, principal: str, even_if_last: bool) -> bool:
        """Wipes roots and keys from this node's memory; returns False if it was already sealed.

        Raises QkmsError LAST_HOLDER.
        """
        self._guard.require(principal, "seal.seal")
        async with self._sealing:
            if self._roots.mode == "peers" and not self._roots.sealed and not even_if_last:
                self._require_another_holder()
            if not self._roots.seal():
                return False
            log.warning("node.sealed", principal=principal)
            with suppress(QkmsError):
                if self._roots.mode == "peers":
                    await self._voter.report_lost_roots(
                        "an operator sealed this node, which keeps no root on disk"
                    )
            await self._successors.hand_over()
            return True

    async def unseal(self, principal: str, secret: bytes) -> bool:
        """Opens the root store; returns False if it was open. The node's own certificate is authorized as well.

        Raises QkmsError UNSEAL_REJECTED or SEAL_UNUSABLE; InvalidField when a secret is missing.
        """
        if principal == self._own_name:
            self._guard.waive("seal.unseal", "own node")
        else:
            self._guard.require(principal, "seal.unseal")
        try:
            async with self._sealing:  # waits until an earlier call to seal has informed the cluster
                pass
            return await self._roots.unseal(secret, lambda: self._unsealed(principal))
        except SecretNeeded as error:
            raise InvalidField("secret", str(error)) from error
        except SealRejected as error:
            log.warning("node.unseal_rejected", principal=principal)
            raise QkmsError("UNSEAL_REJECTED", f"node {self._node_id} stays sealed: {error}") from error
        except SealError as error:
            raise QkmsError("SEAL_UNUSABLE", f"node {self._node_id} stays sealed: {error}") from error

    def _unsealed(self, principal: str) -> None:
        log.warning("node.unsealed", principal=principal)
        self._store.wake()

    def _require_another_holder(self) -> None:
        with self._store.view() as state:
            root = state.roots.get(state.active_epoch)
        connected = self._replica.status().connected
        if root is not None and self._roots.holds(root) and not connected & set(root.confirmed):
            raise QkmsError(
                "LAST_HOLDER",
                f"no other connected node holds root epoch {root.epoch}, and this node keeps nothing on disk: "
                "once it is sealed, only recovery shares open the cluster; use --even-if-last to seal it anyway",
                epoch=root.epoch,
            )
