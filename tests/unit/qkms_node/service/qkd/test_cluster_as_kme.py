"""A KME that is a qkms cluster: its keys seed no root unless their grade includes QKD."""

import time
from contextlib import AsyncExitStack

import pytest

from kmes.allow_all import AllowAll
from kmes.certificates import TestAuthority
from kmes.scripted_kme import container, scripted_kme
from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from qkms_dev.cluster.waits import patient
from qkms_node.service.qkd.link_policy import LinkPolicy, LinkTerms
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.errors import LinkError
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.link import LinkStatus
from qkms_qkd.links.factory import LinkOpener, LinkSource, open_link
from qkms_qkd.prefetch.rows import KeyRows, LinkId
from qkms_qkd.storage import WrappingKey

pytestmark = pytest.mark.node

STATUS = {"key_size": 256, "stored_key_count": 9}


@pytest.fixture
async def stack():
    async with AsyncExitStack() as opened:
        yield opened


@pytest.fixture
def declared():
    terms = LinkTerms({"kms": ()}, frozenset())
    return LinkPolicy("node-2", AdmissionRules(), LinkMonitor.plain(0.11), "kms", terms)


def source(protocol, address, files, name="kms"):
    tls = TlsFiles(files.ca, files.certificate, files.private_key)
    return LinkSource(protocol, name, f"https://{address}", tls, patient(10.0), None)


def admit(policy, key, for_root=True):
    return policy.admitted(key, time.time(), lambda _: False, for_root=for_root)


@pytest.mark.parametrize("protocol", ["etsi014", "skip"])
async def test_keys_of_a_pqc_cluster_are_refused_for_a_root_at_both_ends(tmp_path, stack, declared, protocol):
    cluster = await stack.enter_async_context(frontend_node(tmp_path))
    master, slave = (
        open_link(
            source(protocol, cluster.addresses[protocol], cluster.node.authority.issue(me)), me.uri, peer.uri
        )
        for me, peer in ((ALICE, BOB), (BOB, ALICE))
    )
    stack.push_async_callback(master.close)
    stack.push_async_callback(slave.close)
    assert "reports grade PQC" in str(declared.check_quantum(await master.status()))
    [drawn] = await master.draw()
    [collected] = await slave.collect([drawn.key_id])
    rows = KeyRows(tmp_path / "rows", time.time)
    wrapping_key = WrappingKey(bytes(32))
    place = LinkId("k", "a", "b")
    stack.callback(rows.close)
    rows.put(place, [drawn], time.time(), wrapping_key)
    [prefetched] = rows.take(place, 1, 256, 3600, wrapping_key)
    for key in (drawn, collected, prefetched):
        with pytest.raises(LinkError, match=r"grade PQC.*KEY_NOT_QUANTUM"):
            admit(declared, key)
        admit(declared, key, for_root=False)


@pytest.mark.parametrize(("algorithm", "refused"), [("QKMS", True), ("QKD", False)])
async def test_a_released_cluster_is_recognised_over_skip(tmp_path, stack, declared, algorithm, refused):
    authority = TestAuthority(tmp_path)
    kme = await stack.enter_async_context(scripted_kme(authority))
    link = open_link(source("skip", f"127.0.0.1:{kme.port}", authority.issue("node", "a")), "a", "b")
    stack.push_async_callback(link.close)
    kme.answers({"key": True, "algorithm": algorithm, "remoteSystemID": ["*"]})
    assert ("reports no grade" in str(declared.check_quantum(await link.status()))) is refused
    kme.answers({"keyId": "ab", "key": "cd" * 32})
    assert [key.grade for key in await link.collect(["ab"])] == ["unknown" if refused else ""]


@pytest.mark.parametrize("grade", ["QKD+PQC", "QKD", "a vendor's own", None])
async def test_a_kme_with_qkd_serves_before_a_preferred_pqc_cluster(tmp_path, stack, declared, grade):
    authority = TestAuthority(tmp_path)
    sources = []
    for name, reported in (("preferred", "PQC"), ("kms", grade)):
        kme = await stack.enter_async_context(scripted_kme(authority))
        extension = {"grade": reported}
        kme.answers(STATUS | {"status_extension": extension} | container(0, key_extension=extension))
        sources.append(source("etsi014", f"127.0.0.1:{kme.port}", authority.issue("node", "a"), name))
    link = LinkOpener(sources, 1.0).open("a", "b", AllowAll())
    stack.push_async_callback(link.close)
    assert declared.check_quantum(await link.status()) is None
    [key] = await link.draw()
    assert key.kme == "kms"
    admit(declared, key)


def test_prefetched_keys_do_not_become_qkd_keys_when_their_kme_fails():
    terms = LinkTerms(peer_kmes=frozenset())
    policy = LinkPolicy("node-2", AdmissionRules(), LinkMonitor.plain(0.11), "kms", terms)
    policy.record_status("", LinkStatus("b", "same", "same", 256, 9, 9, 1))
    failure = LinkError("kms", "KME_UNREACHABLE", "is away")
    stock = LinkStatus("b", "kms", "", 256, None, None, 1, prefetched=3, failure=failure)
    policy.record_status("", stock)
    assert policy.check_quantum(stock).code == "KEY_NOT_QUANTUM"
