"""What a node finds appears in its status and in its metrics alike."""

import threading
from datetime import timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from kmes.vendor_pki import Vendor
from one_node.local_node import local_node
from qkms.findings import Report
from qkms_client import AsyncClient
from qkms_node.access.rule_warnings import RuleWarnings
from qkms_node.config.expiring_files import list_expiring_files
from qkms_node.config.qkd import QkdSection
from qkms_node.frontends.metrics.endpoint import Endpoint
from qkms_node.service.qkd.link_findings import list_link_findings

DAY = timedelta(days=1)
pytestmark = pytest.mark.node


async def test_an_issuer_with_many_problems_hides_no_other(tmp_path):
    async with local_node(tmp_path, admin=("*",)) as node, AsyncClient(node.profile()) as kms:
        for count, name in enumerate("abcdefg", start=1):
            await kms.create_issuer(
                name,
                url=f"https://127.0.0.1:1/{name}",
                audience="qkms",
                claims={"sub": ["a/*"]},
                principal="spiffe://qkms.dev/service/{sub}",
            )
            found = [each.message for each in (await kms.status()).findings if each.code == "issuer-unsafe"]
            assert len(found) == min(count, 6)
            assert any(f"issuers/{name} " in each for each in found) == (count <= 5)
            assert any("further issuers" in each for each in found) == (count > 5)


async def test_each_scrape_gathers_its_findings_on_the_event_loop(tmp_path, monkeypatch):
    """Their sources are not thread-safe, and the loop's own tasks change them."""
    threads = []

    def collect(_):
        threads.append(threading.current_thread())
        return (Report("access-pattern", "it matches nothing"),) * len(threads)

    async with local_node(tmp_path) as node:
        monkeypatch.setattr(RuleWarnings, "collect", collect)
        request = SimpleNamespace(method="GET", path="/metrics", target="/metrics", headers={})
        for count in (1, 2):
            response = await Endpoint(node.node.base.metrics, None).serve(None, request)
            assert f'qkms_finding{{code="access-pattern",severity="warning"}} {count}.0' in response.body.decode()
    assert threads == [threading.current_thread()] * 2


async def test_an_unsafe_issuer_is_found_until_it_is_deleted(tmp_path):
    async with local_node(tmp_path, admin=("*",)) as node, AsyncClient(node.profile()) as kms:

        async def count():
            labels = {"code": "issuer-unsafe", "severity": "warning"}
            found = [each for each in (await kms.status()).findings if each.code == "issuer-unsafe"]
            assert (node.node.base.metrics.registry.get_sample_value("qkms_finding", labels) or 0) == len(found)
            return len(found)

        for name, prefix, problems in (("a", "ci/a/", 0), ("b", "other/", 0), ("c", "ci/", 1)):
            principal = f"spiffe://qkms.dev/service/{prefix}{{sub}}"
            await kms.create_issuer(
                name,
                url=f"https://127.0.0.1:1/{name}",
                audience="qkms",
                claims={"sub": ["a/*"]},
                principal=principal,
            )
            assert await count() == problems
        await kms.delete_issuer("c")
        assert await count() == 0


async def test_certificate_files_are_announced_in_their_last_month(tmp_path):
    async with local_node(tmp_path) as node:
        sae = Vendor(tmp_path).issue("SAE 1")
        files = {
            "certificate": sae.certificate,
            "private_key": sae.private_key,
            "ca": sae.certificate.with_name("other.pem"),
        }
        files["ca"].write_bytes(sae.certificate.read_bytes())
        config = replace(node.config, qkd=QkdSection(kme_id="kme-1", kme_url="https://127.0.0.1:1", **files))
    end = sae.content.not_valid_after_utc

    def list_codes(left):
        return [each.kind.code for each in list_expiring_files(config, end - left)]

    assert list_codes(11 * DAY) == []
    assert list_codes(9 * DAY) == ["certificate-expiring", "ca-expiring"]
    assert list_codes(-DAY) == ["ca-expiring"], "KmeCertificates has taken over"


def test_the_certificate_of_a_kme_is_announced_30_days_ahead(tmp_path):
    begin = Vendor(tmp_path).issue("KME").content.not_valid_before_utc
    status = SimpleNamespace(qber_doubt="", validity=(begin.timestamp(), (begin + 90 * DAY).timestamp()))
    monitor = SimpleNamespace(raised=[], raised_in_use=[])
    links = SimpleNamespace(monitor=monitor, peers=["b", "c"], list_answers=lambda _: {"kme-1": status})
    links.get_far_qbers = lambda _: {}
    assert not list(list_link_findings("a", links, begin + 59 * DAY))
    [report] = list_link_findings("a", links, begin + 60 * DAY)
    assert report.startswith("the certificate of KME kme-1 expires in 30 days")
