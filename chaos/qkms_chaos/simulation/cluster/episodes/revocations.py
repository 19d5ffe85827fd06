"""Revokes a vendor's certificates, or a whole principal, and checks who has lost access afterwards."""

import asyncio
import random
from datetime import timedelta
from functools import partial
from uuid import UUID, uuid4

from qkms.fs.pem import PemText
from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.episodes.sites import CALL_S
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.pki import open_pki
from qkms_chaos.simulation.cluster.vendors import VENDORS, Vendor, VendorClient, build_vendor
from qkms_client import AsyncClient, CertificateSelector, Profile, QkmsError, linearizable
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, RELEASE_0_13, cluster_version

KINDS = tuple(f"revoke-vendor-{number}" for number in range(VENDORS))
"""A run plays each at most once, so that no episode revokes the certificates of another."""
CATCH_UP_S = 8.0
_LONG = timedelta(days=30)


async def revoke_certificates(number: int, episode: EpisodeContext) -> None:
    """Makes a few revocations. After each, two members must refuse exactly the certificates named so far."""
    cluster = episode.cluster
    rng = episode.rng
    vendor = build_vendor(number)
    await episode.run.workload.is_ready.wait()
    if not await cluster.wait_until(lambda: _has_version(cluster.leader, RELEASE_0_3), CATCH_UP_S):
        return
    revoked: set[VendorClient] = set()
    for _ in range(rng.randint(1, 3)):
        selector, named = _draw_target(rng, vendor)
        revoked |= named
        episode.trace("revokes", f"{len(named)} certificates of vendor {number}")
        request_id = UUID(int=rng.getrandbits(128), version=4)
        call = partial(cluster.operator.revoke_certificates, selector, request_id=request_id, timeout=CALL_S)
        header = (await cluster.retry(call)).header
        assert header is not None
        hosts = dict.fromkeys((episode.host, rng.choice(cluster.holders)))
        await asyncio.gather(*(_check(episode, host, header.revision, vendor, revoked) for host in hosts))


async def revoke_principal(episode: EpisodeContext) -> None:
    """Gives two services a token and a grant each, and revokes one service. Only the other's may remain."""
    cluster = episode.cluster
    operator = cluster.operator
    leaver, stayer = (f"spiffe://qkms.dev/service/{name}" for name in ("leaver", "stayer"))
    await episode.run.workload.is_ready.wait()
    if not await cluster.wait_until(lambda: _has_version(cluster.leader, RELEASE_0_13), CATCH_UP_S):
        return
    for principal in (leaver, stayer):
        await cluster.retry(partial(operator.create_token, principal, ttl=_LONG))
        grant = partial(operator.create_grant, principal, actions=["crypto.encrypt"], keys=["none"], ttl=_LONG)
        await cluster.retry(partial(grant, request_id=uuid4(), grant_id=uuid4()))
    await episode.wait()
    await cluster.retry(
        partial(operator.revoke_certificates, CertificateSelector(principal=leaver), request_id=uuid4())
    )

    async def list_holders() -> dict[str, set[str]]:
        return {
            "tokens": {each.principal async for each in operator.list_tokens(consistency=linearizable())},
            "grants": {each.grantee async for each in operator.list_grants(consistency=linearizable())},
        }

    for kind, holders in (await cluster.retry(list_holders)).items():
        if leaver in holders or stayer not in holders:
            cluster.runtime.breach(
                "revocation-ends-holdings", f"after {leaver} was revoked, {sorted(holders)} have {kind}"
            )
    cluster.runtime.reach("a revoked principal loses its token and grant")


def _has_version(leader: Host | None, version: int) -> bool:
    if leader is None or leader.node is None:
        return False
    with leader.node.base.store.view() as state:
        return cluster_version(state) >= version


def _draw_target(rng: random.Random, vendor: Vendor) -> tuple[CertificateSelector, set[VendorClient]]:
    """A selector in one of the forms that an operator may use, and the clients that it names."""
    client = rng.choice(vendor.clients)
    ca = client.cas[0]
    serial = f"{client.serial:#x}"
    under = {each for each in vendor.clients if ca in each.cas}
    forms = [
        (CertificateSelector(issuer=vendor.get_key_hash(ca), certificates=vendor.cas[ca]), under),
        (CertificateSelector(issuer=vendor.get_key_hash(ca)), under),
        (CertificateSelector(serial=serial, certificates=client.certificate), {client}),
    ]
    if ca != "unlisted":
        forms.append((CertificateSelector(serial=serial, issuer=vendor.get_key_hash(ca)), {client}))
    if client.serial > 1:
        forms.append((CertificateSelector(serial=rng.choice((serial, str(client.serial)))), {client}))
    return rng.choice(forms)


async def _check(
    episode: EpisodeContext, host: Host, revision: int, vendor: Vendor, revoked: set[VendorClient]
) -> None:
    """Reports a breach unless the node refuses exactly the revoked clients.

    It checks nothing if the node does not catch up, restarts meanwhile, or fails for another reason.
    """
    cluster = episode.cluster

    def has_caught_up() -> bool:
        return host.node is not None and host.node.base.store.revision >= revision

    if not await cluster.wait_until(has_caught_up, CATCH_UP_S):
        return
    node = host.node
    answers = await asyncio.gather(*(_is_served(host, each) for each in vendor.clients))
    for client, is_served in zip(vendor.clients, answers, strict=True):
        if is_served is None or host.node is not node:
            continue
        if is_served == (client in revoked):
            what = "serves the revoked" if is_served else "refuses the valid"
            cluster.runtime.breach(
                "revoked-exactly", f"{host.name} {what} serial {client.serial} of {client.cas[0]}"
            )
        cluster.runtime.reach(f"a certificate is {'served beside' if is_served else 'refused after'} a revocation")


async def _is_served(host: Host, client: VendorClient) -> bool | None:
    endpoints = {host.name: get_member(host.name).rpc_address}
    files = open_pki().certificate_path, PemText(client.certificate), PemText(client.private_key)
    async with AsyncClient(Profile(endpoints, *files, pin_endpoints=True)) as caller:
        try:
            await caller.random_bytes(1, timeout=1.0)
        except QkmsError as error:
            return False if "was revoked" in error.message else None
    return True
