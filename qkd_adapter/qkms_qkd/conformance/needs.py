"""What qkms needs of a pair of KMEs, as cases that use the nodes' own clients.

Conformance is neither enough nor necessary for that. The standards allow a pair that serves only one direction,
and the nodes tolerate many deviations. No case draws at both ends at once, because some KMEs then hang.
"""

import asyncio
import hmac
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

from qkms_qkd.conformance.checks import expect
from qkms_qkd.conformance.runner import Case, DeviationError, Harness, Verdict
from qkms_qkd.errors import NOT_ARRIVED, LinkError
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.link import Link, QkdKey
from qkms_qkd.skip.client import SkipLink

CLAUSE = "qkms"
_RETRY_S = 0.25


def list_needs(protocol: str) -> list[Case]:
    """Returns the cases. If an advisory one differs, qkms works with a setting or with less protection."""
    return [
        Case(CLAUSE, "this end draws keys of 256 bits, and the peer collects them", partial(_exchange, protocol)),
        Case(
            CLAUSE,
            "the peer draws keys of 256 bits, and this end collects them",
            partial(_exchange, protocol, peer_draws=True),
        ),
        Case(CLAUSE, "each end has a KME of its own", partial(_separate, protocol), advisory=True),
        Case(CLAUSE, "no key is reported as relayed", partial(_direct, protocol), advisory=True),
        Case(CLAUSE, "the status has a QBER that nodes recognise", partial(_measured, protocol), advisory=True),
    ]


def judge_needs(verdicts: Sequence[Verdict]) -> bool | None:
    """Returns whether qkms will work, or None if a case has no result."""
    outcomes = {verdict.outcome for verdict in verdicts}
    if "deviates" in outcomes:
        return False
    return None if outcomes & {"unknown", "not run"} else True


@asynccontextmanager
async def _open(protocol: str, harness: Harness, *, at_peer: bool = False) -> AsyncIterator[Link]:
    party = harness.require_peer() if at_peer else harness.local
    kind = SkipLink if protocol == "skip" else Etsi014Link
    link = kind(
        kme_id=party.url,
        url=party.url,
        local_sae=party.id,
        peer_sae=harness.local.id if at_peer else harness.peer_id,
        ca=party.tls.ca,
        certificate=party.tls.certificate,
        private_key=party.tls.private_key,
        timeout_s=harness.timeout_s,
        kme_identity=party.kme_identity,
        old_ciphers=party.old_ciphers,
    )
    try:
        yield link
    except LinkError as error:
        if error.code == "KME_UNREACHABLE":
            raise
        if error.code == "STORE_EXHAUSTED":
            raise DeviationError(
                f"{party.url}: {error.message}; if its store refills, run the test again"
            ) from None
        raise DeviationError(f"{party.url}: {error.message}") from None
    finally:
        await link.close()


async def _exchange(protocol: str, harness: Harness, *, peer_draws: bool = False) -> None:
    async with _open(protocol, harness, at_peer=peer_draws) as master:
        await master.status()
        [first] = await master.draw()
        [second] = await master.draw()
    is_fresh = first.key_id != second.key_id and not hmac.compare_digest(first.key, second.key)
    expect(is_fresh, "two requests got the same key or key_ID")
    async with _open(protocol, harness, at_peer=not peer_draws) as slave:
        for drawn in (first, second):
            collected = await _collect(slave, drawn.key_id, harness.timeout_s)
            expect(hmac.compare_digest(collected.key, drawn.key), "the ends got different keys under one key_ID")


async def _collect(link: Link, key_id: str, timeout_s: float) -> QkdKey:
    """Waits, as a node does, for a key that has not reached this KME yet."""
    for _ in range(int(timeout_s / _RETRY_S)):
        try:
            return (await link.collect([key_id]))[0]
        except LinkError as error:
            if error.code not in NOT_ARRIVED:
                raise
        await asyncio.sleep(_RETRY_S)
    return (await link.collect([key_id]))[0]


async def _separate(protocol: str, harness: Harness) -> None:
    async with _open(protocol, harness) as link:
        here = await link.status()
    async with _open(protocol, harness, at_peer=True) as link:
        there = await link.status()
    has_one_name = (here.system_id or here.source_kme) == (there.system_id or there.source_kme)
    expect(
        here.certificate != there.certificate
        or not (has_one_name or harness.local.url == harness.require_peer().url),
        "one KME answers at both ends, so QKD would protect nothing (docs/qkd/attach-kme.md#one-kme-at-both-ends)",
    )


async def _direct(protocol: str, harness: Harness) -> None:
    async with _open(protocol, harness) as link:
        [key] = await link.draw()
    expect(not key.relays, "nodes refuse relayed keys unless you set qkd.allow_relays")


async def _measured(protocol: str, harness: Harness) -> None:
    async with _open(protocol, harness) as link:
        status = await link.status()
    expect(
        status.measured_qber is not None,
        "a tap raises no alarm until you configure a source (docs/qkd/attach-kme.md#qber-key-rate-and-state)",
    )
