"""Faults that the product once had, as edits that plant them again for the cluster simulation to find. Pure.

Edits apply in order, and each replaced text must occur in its file exactly once. Where a later check would hide
the fault, a further edit removes that check too.
"""

from dataclasses import dataclass

from qkms_chaos.planted.bugs import NODE, Edit

CLIENT = "client/qkms_client"
VOTER = f"{NODE}/service/root_epochs/voter.py"
REFUSALS = f"{NODE}/service/ledger/refusals.py"


@dataclass(frozen=True)
class PastFault:
    """A fault that the product once had. `edits` undo the fix that the commit `fixed_in` made."""

    breaks: str
    fixed_in: str
    edits: tuple[Edit, ...]


PAST_FAULTS: dict[str, PastFault] = {
    # Consensus and membership.
    "slow-round-trip": PastFault(
        "nothing commits if a round trip takes longer than the time between two heartbeats",
        "88ddc784",
        (
            Edit(f"{NODE}/consensus/raft/progress.py", "if self._probe is None:", "if True:"),
            Edit(
                f"{NODE}/consensus/raft/reads.py",
                "2 * core.timing.election_timeout_max_s",
                "4 * core.timing.heartbeat_s",
            ),
        ),
    ),
    "refused-change-commits": PastFault(
        "a change takes effect after the SDK has reported the refusal of its retry",
        "bb693e69",
        (
            Edit(f"{NODE}/consensus/raft/proposals.py", "if proposal.is_abandoned():", "if False:"),
            Edit(
                f"{CLIENT}/transport/failures/retry.py",
                "return isinstance(error, e.RequestIdReused | e.KeyDeleted | e.AlgorithmUnsuitable)",
                "return not isinstance(error, e.PermissionDenied)",
            ),
        ),
    ),
    # Root epochs and sealing.
    "lost-root-spent-key": PastFault(
        "a node that lost its root asks its KME for the spent QKD key for ever",
        "fc417113",
        (
            Edit(VOTER, "if self._node_id in root.confirmed:\n            #", "if False:\n            #"),
            Edit(VOTER, "failing_s <", "self._node_id in root.confirmed or failing_s <"),
        ),
    ),
    "lost-dec-keys-response": PastFault(
        "a node whose dec_keys response was lost asks its KME for the spent QKD key for ever",
        "3c78bce4",
        (Edit(VOTER, "failing_s < self._collect_timeout_s", "True"),),
    ),
    "root-stays-below-policy": PastFault(
        "a root of grade PQC is not reseeded under require_qkd",
        "3c78bce4",
        (
            Edit(
                f"{NODE}/service/root_epochs/seeder.py",
                "and self._are_links_stable(",
                'and self._get_settings(state).policy == "prefer_qkd" and self._are_links_stable(',
            ),
        ),
    ),
    "abandoned-unseal": PastFault(
        "an abandoned call to unseal that waited for a call to seal opens the node afterwards",
        "7285e5fb",
        (
            Edit(
                f"{NODE}/service/root_epochs/node_seal.py",
                "            async with self._sealing:  #",
                "            async def unseal_in_turn() -> bool:\n"
                "                async with self._sealing:\n"
                "                    return await self._roots.unseal(secret, lambda: self._unsealed(principal))\n"
                "            return await asyncio.shield(asyncio.create_task(unseal_in_turn()))\n"
                "            async with self._sealing:  #",
            ),
        ),
    ),
    # Caches and staleness.
    "stale-after-snapshot": PastFault(
        "a node that caught up by a snapshot uses cached keys that were disabled meanwhile",
        "65c682af",
        (Edit(f"{NODE}/service/ledger/store.py", "limit)\n                self._applied += 1\n", "limit)\n"),),
    ),
    "stale-export": PastFault(
        "a partitioned node exports a key past its staleness bound",
        "7f32baba",
        (
            Edit(
                f"{NODE}/service/keys/import_export.py",
                "self._versions.fresh(key_id, wanted)",
                "self._versions._freshness.ensure(wanted)",
            ),
        ),
    ),
    "caller-lifts-staleness-bound": PastFault(
        "a caller's weaker consistency overrides the staleness bound of a key",
        "f5e1c458",
        (
            Edit(
                f"{NODE}/service/keys/versions.py",
                "        effective = await ",
                "        if wanted and (wanted.level is not Level.BOUNDED or wanted.max_staleness_ms):\n"
                "            return await self._freshness.ensure(wanted)\n"
                "        effective = await ",
            ),
        ),
    ),
    "destroyed-version-in-memory": PastFault(
        "the material of a destroyed version stays in a node's cache",
        "0dc66005",
        (Edit(f"{NODE}/service/maintenance/tasks.py", "self._versions.sweep()", "pass"),),
    ),
    # Access decisions and refusals.
    "denial-by-empty-node": PastFault(
        "a node whose ledger is empty or lags denies a permitted call, and the denial is final",
        "7f32baba",
        (Edit(REFUSALS, '"PERMISSION_DENIED", ', ""),),
    ),
    "refusal-after-own-write": PastFault(
        "a lagging node refuses a key that the same client has just enabled or activated",
        "7f32baba",
        (Edit(REFUSALS, ', "KEY_DISABLED", "NO_PRIMARY_VERSION"', ""), Edit(REFUSALS, ', "VERSION_DISABLED"', "")),
    ),
    # Leases, watches and sessions.
    "lease-encrypts-compromised": PastFault(
        "a lease that may only decrypt encrypts with a compromised version",
        "2e4c609c",
        (
            Edit(
                f"{NODE}/service/crypto/leasing.py",
                " if version.state in ENCRYPTS and not missing_pairs(key, context) else 0",
                "",
            ),
        ),
    ),
    "watch-dies-after-cancel": PastFault(
        "after a cancelled wait for an event, a watch raises CancelledError in a task that nobody cancelled",
        "44277ccd",
        (
            Edit(
                f"{CLIENT}/aio/stream.py",
                "        await asyncio.wait([reading], timeout=left)\n",
                "        try:\n"
                "            await asyncio.wait([reading], timeout=left)\n"
                "        except asyncio.CancelledError:\n"
                "            reading.cancel()\n"
                "            raise\n",
            ),
            Edit(
                f"{CLIENT}/aio/stream.py",
                "        try:\n            message = reading.result()\n",
                "        if reading.cancelled():\n"
                "            raise asyncio.CancelledError\n"
                "        try:\n            message = reading.result()\n",
            ),
        ),
    ),
    "watch-gives-up-after-pause": PastFault(
        "a watch whose caller was busy for long ends at the first lost connection",
        "4c11e2ba",
        (
            Edit(
                f"{CLIENT}/flows/keys/watch.py",
                "= None\n        self._shared.served",
                "= event.time\n        self._shared.served",
            ),
        ),
    ),
    "marks-outlive-history": PastFault(
        "after two restores, a client keeps to its sealed node beside healthy ones",
        "725527eb",
        (
            Edit(f"{CLIENT}/transport/calls/shared_state.py", "self.directory.forget_history()", "pass"),
            Edit(
                f"{CLIENT}/transport/calls/following.py", "if self._history != shared.token.history:", "if False:"
            ),
            Edit(f"{CLIENT}/transport/calls/following.py", "is_lost=is_lost or failed", "is_lost=failed"),
        ),
    ),
    "removed-ca-stays-valid": PastFault(
        "the files of a removed node issue an operator's certificate",
        "4a6d8c44",
        (
            Edit(
                f"{NODE}/ledger/members/rules.py",
                "revoke_intermediates(state, member.node_id, command.request)",
                "pass",
            ),
        ),
    ),
    "token-outlives-revocation": PastFault(
        "the token and the grants of a revoked principal go on working",
        "4a6d8c44",
        (
            Edit(
                f"{NODE}/ledger/certificates/revocations.py",
                "end_holdings(state, list_holdings(state, command.selector), command.request)",
                "pass",
            ),
        ),
    ),
    "watch-ends-without-token": PastFault(
        "a watch without a time limit ends when its client has no fresh token",
        "725527eb",
        (Edit(f"{CLIENT}/flows/keys/watch.py", "if not self._may_pass(error):", "if True:"),),
    ),
    "session-closed-by-faster-peer": PastFault(
        "one end refuses a session that its peer has established and closed",
        "2b2b7e44",
        (
            Edit(
                f"{CLIENT}/flows/sessions/key_confirmation.py",
                "if closed and pending.agreed",
                "if False and pending.agreed",
            ),
        ),
    ),
}
