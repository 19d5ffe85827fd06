"""Remembers what stays the same from call to call: the decision, the key version, and the key of the context.

A plan is only made for calls that the ordinary path (`encryption`) answers without waiting, and without a grant or
a rate limit. It holds while the records that it was made from are in the ledger. For everything else there is no
plan, and the ordinary path decides; both give the same answers.
"""

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from qkms.ciphertext import Cipher
from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import SEALING
from qkms_node.keys.data import encryption_key
from qkms_node.ledger.key_records import KeyRecord, VersionRecord
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.keys.versions import Versions
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.root_store.roots import RootStore

MAX_PLANS = 4_096
SWEEP_S = 5.0

Kind = tuple[str, str, str, int, tuple[tuple[str, str], ...]]
"""What calls of one kind share: principal, action, the key's name, version (0: the primary one), and context."""


@dataclass(eq=False, repr=False, slots=True)
class Plan:
    """How to answer one kind of call. `rule`: the one that allows it."""

    key: KeyRecord
    version: VersionRecord
    rule: str
    access_revision: int
    cipher: Cipher
    grade: Any
    """The version's grade, as a number for messages."""
    applied: int
    """Number of commands applied when the records were last seen in place."""
    needs_check_value: bool
    """Whether a lease is renewed only with its check value."""
    record: bytes = b""
    """The audit record of such a call, as far as it is always the same; empty until the first."""


class Plans:
    """The plans of one node, the oldest of which are dropped."""

    def __init__(self, guard: Guard, versions: Versions, store: LedgerStore, roots: RootStore) -> None:
        self._guard = guard
        self._versions = versions
        self._store = store
        self._roots = roots
        self._plans: dict[Kind, Plan] = {}
        self._sweep_at = 0.0

    def find(self, kind: Kind) -> Plan | None:
        """The plan for this kind of call, if there is one that holds."""
        plan = self._plans.get(kind)
        if plan is None or self._roots.sealed:
            return None
        if plan.applied != (applied := self._store.applied):
            if not self._holds(plan):
                del self._plans[kind]
                return None
            plan.applied = applied
        return plan

    def make(self, kind: Kind, key_id: str, context: Mapping[str, str]) -> Plan | None:
        """Makes a plan for calls with this key and context, if they need nothing more."""
        plan = None if self._roots.sealed else self._made(kind, key_id, context)
        if plan is not None:
            self._plans[kind] = plan
            if len(self._plans) > MAX_PLANS:
                del self._plans[next(iter(self._plans))]
        return plan

    def sweep(self) -> None:
        """Drops the plans whose records have changed; does nothing if called again soon."""
        if time.monotonic() < self._sweep_at:
            return
        self._sweep_at = time.monotonic() + SWEEP_S
        for kind in [kind for kind, plan in self._plans.items() if not self._holds(plan)]:
            del self._plans[kind]

    def wipe(self) -> None:
        """Drops all plans, and with them their keys."""
        self._plans.clear()

    def _holds(self, plan: Plan) -> bool:
        key_id = plan.key.key_id
        with self._store.view() as state:
            return (
                state.access_revision == plan.access_revision
                and state.keys.get(key_id) is plan.key
                and state.versions.get((key_id, plan.version.version)) is plan.version
            )

    def _made(self, kind: Kind, key_id: str, context: Mapping[str, str]) -> Plan | None:
        principal, action, _, number, _ = kind
        applied = self._store.applied
        with self._store.view() as state:
            if key_id not in state.keys:
                return None
            access_revision = state.access_revision
        try:
            rule = self._guard.plain_rule(principal, action, key_id, context, self._versions.grade(key_id, number))
            used = self._versions.at_once(key_id, number, SEALING)
            if used is None or not rule:
                return None
            if not number:
                require_context(used, context)
            version = used.version.version
            with encryption_key(used.material, used.key.algorithm, key_id, version, context) as secret:
                cipher = Cipher(secret.reveal())
        except QkmsError:
            return None
        grade, needs_check_value = int(used.version.grade), self._versions.may_reuse_numbers()
        return Plan(used.key, used.version, rule, access_revision, cipher, grade, applied, needs_check_value)
