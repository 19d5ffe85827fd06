"""Takes an administrator's name back, for someone at this node's machine (`qkms-node recover-admin`).

A node's certificate does not prove that: a thief with an administrator's certificate can get one with a join
token. So the caller must also know a secret whose hash it has just written into the node's data folder.

The node revokes every certificate of the administrator. One that is issued afterwards is valid, and an
administrator may always manage access, whatever rules a thief has left.
"""

import hashlib
import hmac
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import structlog
from msgspec.structs import replace

from qkms.access_patterns import EXTERNAL
from qkms_node.audit.trail import trail
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.ledger.certificates.matching import find_revoked_issuer, read_node_id
from qkms_node.ledger.certificates.records import RevocationRecord, Selector
from qkms_node.pki.csr import node_uri
from qkms_node.service.certificates.impact import assess, list_lockouts
from qkms_node.service.certificates.inventory import Inventory
from qkms_node.service.certificates.resolution import Target
from qkms_node.service.certificates.use_cases import Revocations, make_single_request
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

SECRET_LIFETIME_S = 300
REASON = "qkms-node recover-admin"


def proof_file(config: Config) -> Path:
    """The file that holds the SHA-256 of the secret."""
    return config.node.data_dir / "recover-admin.sha256"


class AdministratorRecovery:
    """Serves RecoverAdministrator."""

    def __init__(
        self,
        config: Config,
        members: Members,
        revocations: Revocations,
        inventory: Inventory,
        store: LedgerStore,
        proposer: Proposer,
        freshness: Freshness,
    ) -> None:
        self._config = config
        self._members = members
        self._revocations = revocations
        self._inventory = inventory
        self._store = store
        self._proposer = proposer
        self._freshness = freshness

    async def recover(
        self,
        caller: str,
        secret: bytes,
        principal: str,
        others: Sequence[str],
        stolen_ca: Target | None,
        new_issuers: Sequence[str],
    ) -> list[RevocationRecord]:
        """Revokes a stolen CA, the certificates of `others`, and then the administrator's. Raises QkmsError."""
        config = self._config
        node_id = self._config.node.id
        if caller != node_uri(config.tls.trust_domain, node_id) or not self._is_proof(secret):
            raise self._refuse()
        if (call := trail.get()) is not None:
            call.resource = f"nodes/{node_id}"
            call.subject = principal
        if not any_matches(config.access.admin, principal) or principal.startswith(EXTERNAL):
            raise InvalidField("principal", f"is not in access.admin of {node_id}; add it, and restart the node")
        if any(map(read_node_id, (principal, *others))):
            raise InvalidField("also_revoke", "names a node; remove it afterwards (qkms cluster remove)")
        await self._freshness.ensure(LINEARIZABLE)
        await self._inventory.flush()
        with self._store.view() as state:
            if node_id not in self._members.custodians(state):
                raise QkmsError("NOT_A_MEMBER", f"{node_id} is removed, a learner or a witness; use another node")
            selectors = []
            if stolen_ca is not None:
                resolution = self._revocations.resolve(state, stolen_ca)
                kept_ms = stolen_ca.selector.keep_known_before_ms  # as asked, not by this node's clock
                selectors += [replace(each, keep_known_before_ms=kept_ms) for each in resolution.selectors]
                if obstacle := assess(state, resolution, None, (), lambda *_: False).obstacle:
                    raise QkmsError("REVOCATION_UNSAFE", f"nothing was revoked: {obstacle}")
                if risks := [*resolution.risks, *list_lockouts(state, resolution)]:
                    raise QkmsError(
                        "REVOCATION_UNSAFE",
                        f"nothing was revoked: {'; '.join(risks)}. Or leave out --revoke-issuer, and "
                        "use qkms cert revoke afterwards",
                    )
            if find_revoked_issuer(state, new_issuers) or any(each.issuer in new_issuers for each in selectors):
                raise QkmsError(
                    "REVOCATION_UNSAFE",
                    f"nothing was revoked: the new certificate would come from the revoked CA of {node_id}; "
                    "use another signing node, or leave out --dir",
                )
        self._use_up(secret)
        selectors += [Selector(principal=each) for each in (*others, principal)]
        records = [await self._revoke(caller, selector) for selector in selectors]
        log.warning("access.administrator_recovered", principal=principal, also_revoked=list(others))
        return records

    async def _revoke(self, caller: str, selector: Selector) -> RevocationRecord:
        with self._store.view() as state:
            fixed = self._revocations.fix_times(state, selector)
            administrators = self._revocations.list_administrators(state)
        request = make_single_request(caller)
        command = self._revocations.build_command(request, selector, fixed, REASON, administrators)
        outcome = await self._proposer.execute(command)
        assert outcome.revocation is not None
        return outcome.revocation

    def _is_proof(self, secret: bytes) -> bool:
        path = proof_file(self._config)
        try:
            is_recent = abs(time.time() - path.stat().st_mtime) < SECRET_LIFETIME_S
            return is_recent and hmac.compare_digest(path.read_bytes(), hashlib.sha256(secret).digest())
        except OSError:
            return False

    def _use_up(self, secret: bytes) -> None:
        """Deletes the secret's file, so that the secret works once. Raises QkmsError.

        Call it after all checks, because the pipeline runs a refused call again if the ledger has changed.
        """
        with suppress(OSError):
            if self._is_proof(secret):  # another call may have used it meanwhile
                proof_file(self._config).unlink()
                return
        raise self._refuse()

    def _refuse(self) -> QkmsError:
        problem = f"only `qkms-node recover-admin` on the machine of {self._config.node.id} may do this"
        return QkmsError("PERMISSION_DENIED", problem)
