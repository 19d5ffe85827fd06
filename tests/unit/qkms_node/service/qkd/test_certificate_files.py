"""Certificate files for KMEs: problems are reported, and replaced files are used without a restart."""

from pathlib import Path

from basics.sample_files import NODE_TOML
from kmes.purchased_kme import Serials, listening
from kmes.vendor_pki import Pair, Vendor
from qkms_dev.cluster.waits import patient
from qkms_node.assembly.links import make_links
from qkms_node.config.node import load
from qkms_node.service.qkd.links import Links
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.links.factory import LinkOpener, LinkSource


def source(vendor: Vendor, sae: Pair, kme_id: str) -> LinkSource:
    files = TlsFiles(vendor.ca, sae.certificate, sae.private_key)
    return LinkSource("etsi014", kme_id, "https://127.0.0.1:1", files, patient(10.0), None)


def links_through(*sources: LinkSource) -> Links:
    links = Links(sources[0].kme_id, {}, AdmissionRules(), 60, LinkOpener(sources, 1.0).open)
    links.follow("me", {"node-2": "peer"})
    return links


async def test_the_problem_is_reported_until_the_files_are_valid(tmp_path: Path) -> None:
    vendor = Vendor(tmp_path)
    sae, other = vendor.issue("SAE 1"), vendor.issue("SAE 1")
    right = sae.private_key.read_bytes()
    sae.private_key.write_bytes(other.private_key.read_bytes())
    links = links_through(source(vendor, sae, "kms-a"))
    await links.poll()
    assert links.peers == {"node-2"}
    assert "kms-a" in links.problem("node-2")
    assert f"certificate={sae.certificate}" in links.problem("node-2")

    sae.private_key.write_bytes(right)
    links.follow("me", {"node-2": "peer"})
    await links.poll()
    assert "the connection to 127.0.0.1:1 failed (Connection refused)" in links.problem("node-2")
    await links.close()


async def test_another_kme_of_the_site_keeps_serving(tmp_path: Path) -> None:
    vendor = Vendor(tmp_path)
    sae, gone = vendor.issue("SAE 1"), vendor.issue("SAE 2")
    gone.certificate.unlink()
    links = links_through(source(vendor, gone, "kms-a"), source(vendor, sae, "kms-b"))
    await links.poll()
    problem = links.problem("node-2")
    assert f"{gone.certificate}" in problem
    assert "KME kms-b: the connection to 127.0.0.1:1 failed" in problem
    await links.close()


async def test_a_replaced_certificate_is_used_without_a_restart(tmp_path: Path) -> None:
    vendor = Vendor(tmp_path)
    sae, next_sae = vendor.issue("SAE 1"), vendor.issue("SAE 1")
    seen: Serials = []
    async with listening(vendor, vendor.issue("KMS A"), seen=seen) as port:
        fields = (
            f'kme_url = "https://127.0.0.1:{port}"\nca = "{vendor.ca}"\nkme_identity = "cn:KMS A"\n'
            f'certificate = "{sae.certificate}"\nprivate_key = "{sae.private_key}"'
        )
        for name in ("ca.pem", "node.pem", "node.key"):
            (tmp_path / name).touch()
        config = tmp_path / "node.toml"
        config.write_text(NODE_TOML.replace('kme_url = "https://127.0.0.1:9301"', fields))
        links = make_links(load(config))
        links.follow("node-1", {"node-2": "node-2"})
        await links.poll()
        sae.certificate.write_bytes(next_sae.certificate.read_bytes())
        sae.private_key.write_bytes(next_sae.private_key.read_bytes())
        links.follow("node-1", {"node-2": "node-2"})
        await links.poll()
        await links.close()
    assert (seen[0], seen[-1]) == (sae.serial, next_sae.serial)
