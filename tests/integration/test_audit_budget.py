"""Nodes from `init`: the audit log stays on a small disk, and a follower loses no record."""

import json
import shutil
import time

import pytest

from deployments import unit_limits
from deployments.installed_programs import BIN
from qkms_client import AuditChain, Client, batch
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters.init_ports import first_port
from runbooks.typed_site import NODES, TypedSite
from runbooks.typed_site import site as site

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

MIB = 1 << 20
TORN = '{"n":'


def follow(site, chain):
    line = f"exec {BIN}/qkms --profile {site.profile} audit query {chain} --follow --cursor {chain}.cursor"
    command = ["/bin/sh", "-c", f"cd {site.folder} && {line} >> {chain}.jsonl"]
    site.nodes[chain] = process = Process(chain, command, site.folder / f"{chain}.log")
    process.start()
    return process


def wait_followed(site, chain, text):
    def read():
        site.nodes[chain].require_running()
        path = site.folder / f"{chain}.jsonl"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        if not any(all(part in line for part in text) for line in lines):
            raise NotYet(site.nodes[chain].tail())
        return [json.loads(line) for line in lines if line != TORN]

    return wait_for(f"{text} among the {chain}", read, 60)


@pytest.mark.skipif(bool(unit_limits.missing()), reason=unit_limits.missing())
@pytest.mark.parametrize(
    ("mounted", "disk_bytes", "times"),
    [("data/audit", 2 * MIB, 4), pytest.param("data", 200 * MIB, 5, marks=pytest.mark.soak)],
)
def test_a_node_serves_several_disks_of_calls(tmp_path, mounted, disk_bytes, times):
    """A journal needs more room than CI can fill in time, so there the small disk holds only the audit log."""
    place = TypedSite(tmp_path)
    home = tmp_path / "example" / "node-1"
    place.typed(f"qkms-node init --cluster example --node node-1=127.0.0.1:{first_port()}")
    (home / mounted).mkdir(parents=True)
    disk = "--perms", "0700", "--size", str(disk_bytes), "--tmpfs", str(home / mounted)
    serve = str(BIN / "qkms-node"), "serve", "--config", str(home / "node.toml")
    node = Process(
        "node-1",
        [shutil.which("bwrap"), "--die-with-parent", "--dev-bind", "/", "/", *disk, *serve],
        tmp_path / "log",
    )

    def has_deleted():
        """How well the records compress decides when."""
        return '"audit.deleted"' in (tmp_path / "log").read_text()

    node.start()
    try:
        with Client.from_profile(place.profile) as kms:
            kms.create_key("payments", timeout=patient(60))
            items = [batch.encrypt("payments", b"data")] * 200
            while (written := kms.audit_heads().calls.length * 350) < times * disk_bytes or not has_deleted():
                assert written < 4 * times * disk_bytes, "nothing is deleted"
                assert not any(isinstance(result, Exception) for result in kms.batch(items))
            kms.anchor_audit("node-1")
            kms.rotate_key("payments")
            assert not kms.status().audit
            assert list(kms.query_audit(AuditChain.CALLS, method="audit/deleted", newest_first=True))
        verdicts = json.loads(place.typed("qkms audit verify --json"))
        assert [(each["intact"], each["first_record"] > 1) for each in verdicts] == [(True, False), (True, True)]
        place.typed("qkms audit export all")
        place.typed("qkms audit verify all")
        assert "audit.failed" not in (log := (tmp_path / "log").read_text())
        assert '"code": "OK"' not in log
    finally:
        node.kill()


def test_a_follower_resumes_and_outlasts_a_rebuilt_node(site):
    calls, mutations = follow(site, "calls"), follow(site, "mutations")
    with Client.from_profile(site.profile) as kms:
        wait_followed(site, "mutations", ["keys/payments"])
        wait_followed(site, "calls", ['"node":"node-3"'])
        mutations.kill()
        with (site.folder / "mutations.jsonl").open("a") as file:
            file.write(TORN)
        assert calls.terminate() == 0
        site.nodes["node-1"].kill()
        kms.create_key("later")
        begun = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
        follow(site, "mutations")
        numbers = [record["n"] for record in wait_followed(site, "mutations", ["keys/later"])]
        assert set(numbers) == set(range(1, numbers[-1] + 1))

        home = site.folder / "example" / "node-1"
        shutil.rmtree(home / "data" / "audit")
        site.serve("node-1", home / "node.toml")
        kms.anchor_audit("node-1", timeout=patient(60))
        follow(site, "calls")
        records = wait_followed(site, "calls", ['"node":"node-1"', "AnchorAudit"])
    numbers = {node: [record["n"] for record in records if record["node"] == node] for node in NODES}
    assert numbers["node-2"] == list(range(1, len(numbers["node-2"]) + 1))
    assert numbers["node-1"].count(1) == 2
    assert "node-1 has begun another chain" in site.nodes["calls"].tail()

    counts = json.loads(site.typed(f"qkms audit export recent --start {begun} --json"))
    verdicts = json.loads(site.typed("qkms audit verify recent --json"))
    assert verdicts[0]["first_record"] > 1
    assert [verdict["records"] for verdict in verdicts] == list(counts.values())
