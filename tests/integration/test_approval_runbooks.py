"""Two people type docs/operate/approvals.md, and then the runbooks for emergencies, on the example `witness`."""

import json
import os
import re
import signal
from contextlib import closing
from types import SimpleNamespace

import pytest

from deployments.installed_programs import BIN, ENV
from qkd_rigs.topologies import edit_example
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import patient
from runbooks.two_terminals import TwoTerminals
from runbooks.typed_joins import replace_while_joining
from runbooks.walkthrough import by_hand, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/approvals.md"
NODES = ("west-1", "east-1", "cloud-1")
INIT = "qkms-node init --topology witness.toml --approver alice --approver bob --approver carol"


class WitnessTerminals(TwoTerminals):
    def require_shown(self, page, *headings):
        self._outputs = [each.replace("spiffe://witness/", "spiffe://example/") for each in self._outputs]
        super().require_shown(page, *headings)

    def start(self, parent):
        for node in NODES:
            self.run("qkms-node serve --config node.toml", f"{parent}/{node}")
        self.wait_until("qkms status", r"^(west|east)-1 .*QKD\+PQC", 2)


def read_runbook(page, heading):
    return [by_hand(block).replace("example/", "witness/") for block in read_blocks(f"operate/{page}.md", heading)]


@pytest.fixture
def shell(tmp_path):
    with closing(WitnessTerminals(tmp_path, BIN)) as shell:
        text = edit_example("witness").decode().replace("127.0.0.1", shell.localize("10.0.0.1"))
        (tmp_path / "witness.toml").write_text(text)
        setting, status = read_runbook("approvals", "Name the approvers")
        shell.run(INIT)
        written = (tmp_path / "witness/cloud-1/node.toml").read_text()
        assert all(name in written for name in re.findall(r'"(.*?)"', setting))
        profile = tmp_path / "witness/operator/profile.toml"
        profile.write_text(f"timeout_s = {patient(15.0)}\n{profile.read_text()}")
        shell.run(f"export QKMS_PROFILE={profile}")
        shell.run("qkms-kme serve --network witness.toml --dir witness/kmes")
        shell.start("witness")
        assert "no valid certificate of the approver spiffe://witness/operator/bob" in shell.run(status)
        for name in ("alice", "bob", "carol"):
            shell.run("".join(read_runbook("approvals", "Give each person a certificate")).replace("alice", name))
        shell.wait_until(status, "approver-unready|too-few-approvers", 0)
        [job] = re.findall(r"out=.*", *read_blocks(PAGE, "Keep the approvers renewed"))
        assert not shell.run(job.replace("/usr/local/bin/", ""))
        shell.run(read_blocks(PAGE, "Review earlier access")[0])
        yield shell


def test_daily_work_and_emergencies(shell):
    shell.run_approved("qkms keys create payments", "a key")
    shell.run_approved("mkdir archive && qkms encrypt-file payments witness.toml --out archive/a.age", "a key")
    shell.run_approved("cp archive/a.age archive/b.age && qkms keys rotate payments", "a key")
    shell.run_approved(read_runbook("approvals", "One approval for a whole task")[0], "NO FURTHER APPROVAL")
    assert "operator/bob" in shell.run("qkms grant list")
    shell.run_approved("echo secret | qkms encrypt payments > encrypted", "plaintext: 7 bytes, not shown")
    shell.run_approved(read_blocks(PAGE, "Ask and approve")[0], "DESTROY")
    shell.require_shown(PAGE, "Give each person a certificate", "Name the approvers")
    shell.require_shown(PAGE, "Ask and approve", "One approval for a whole task")
    shell.run_approved("mkdir safe && qkms recovery init --out-dir safe --node west-1", "EVERY KEY")
    keep_the_shares(shell)

    stolen = "".join(read_runbook("revocation", "A stolen administrator certificate"))
    shell.run_approved(stolen, 'belongs to: "spiffe://witness/operator/operator"')
    shell.run_approved("qkms cert revoke --principal spiffe://witness/operator/carol", "carol")
    shell.wait_until("qkms status", "no valid certificate of the approver .*carol")
    shell.run_approved(
        "".join(read_runbook("seals", "Seal and unseal a node")).replace("node-2", "east-1"), "seal"
    )

    shell.stop("witness/cloud-1")
    cluster = SimpleNamespace(shell=shell, folder=shell.folder)
    replace_while_joining(cluster, "qkms cluster replace cloud-1 cloud-2 --host 10.0.0.4", "host-4", "cloud-2")
    assert "operator/bob" in (shell.folder / "host-4/cloud-2/node.toml").read_text()
    shell.run_approved("qkms cert intermediate east-1 --ca witness/ca", "sign certificates")
    shell.run("qkms backup save keys.backup")

    for home in ("witness/west-1", "witness/east-1", "host-4"):
        shell.servers.pop(home).kill()
    shell.run(read_runbook("standby", "Fail over")[1], "witness/east-1")
    assert "secret\n" in shell.run_approved("qkms decrypt payments < encrypted", "plaintext")

    shell.stop("witness/east-1")
    shell.run(f"{INIT} --ca witness/ca --for-restore --dir restored")
    shell.start("restored")
    shares = " ".join(f"--share-file {path}" for path in sorted((shell.folder / "safe").iterdir())[:3])
    assert "access.approvers" not in shell.run_approved(
        f"qkms --profile restored/operator/profile.toml backup restore keys.backup {shares}", "from a backup"
    )
    assert "secret\n" in shell.run_approved("qkms decrypt payments < encrypted", "plaintext")


def keep_the_shares(shell):
    """Neither a refusal nor Ctrl-C removes the current set."""
    shown = "qkms recovery show --json 2> /dev/null"
    current = json.loads(shell.run(shown))["set_id"]
    replace = f"recovery init --replace {current} --node west-1"
    shell.answer = "n\n"
    assert "bob has refused" in shell.run_approved(f"qkms {replace}", "EVERY KEY", status=3)
    shell.answer = "y\n"
    command = [ENV, "--default-signal=INT", str(BIN / "qkms"), *replace.split()]
    profile = {"QKMS_PROFILE": str(shell.folder / "alice/profile.toml")}
    waiting = Process("waiting", command, shell.folder / "waiting", profile)
    waiting.start()
    shell.wait_until("grep -o 'second person' waiting | head -1", "second person")
    os.kill(waiting.pid, signal.SIGINT)
    assert waiting.wait_end() == 130, waiting.tail()
    assert json.loads(shell.run(shown))["set_id"] == current
