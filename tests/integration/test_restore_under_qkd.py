"""A restore to an earlier time in two sites and a witness, with approvers, while the KMEs are late."""

from contextlib import closing
from datetime import UTC, datetime

import pytest

from deployments.installed_programs import BIN
from qkd_rigs.topologies import edit_example
from qkms_client import Client, Grade
from runbooks.two_terminals import TwoTerminals

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.soak(reason="test_later_versions.py runs on one node"),
]

NODES = ("west-1", "east-1", "cloud-1")
INIT = "qkms-node init --topology witness.toml --backup-dir backups"
KMES = "qkms-kme serve --network witness.toml --dir {}/kmes"
LATER_VERSIONS = 1_010
"""More than one call of `backup recover` takes."""


def start(shell, parent):
    shell.run(KMES.format(parent))
    for node in NODES:
        shell.run("qkms-node serve --config node.toml", f"{parent}/{node}")
    shell.run(f"export QKMS_PROFILE={shell.folder}/{parent}/operator/profile-west.toml")
    shell.wait_until("qkms status", r"^(west|east)-1 .*QKD\+PQC", 2)


def test_one_round_of_shares_and_one_approval_bring_every_version_back(tmp_path):
    with closing(TwoTerminals(tmp_path, BIN)) as shell:
        text = edit_example("witness").decode().replace("127.0.0.1", shell.localize("10.0.0.1"))
        (tmp_path / "witness.toml").write_text(text)
        shell.run(f"mkdir backups safe\n{INIT}")
        start(shell, "witness")
        shell.run("qkms recovery init --out-dir safe")
        shell.wait_until("qkms backup check backups", "reaches: ")
        with Client.from_profile(tmp_path / "witness/operator/profile-west.toml") as kms:
            kms.create_key("payments", required_grade=Grade.QKD_PQC, allow_leases=True)
            shell.run("echo -n first | qkms encrypt payments > first.bin")
            until = datetime.now(UTC).isoformat()
            for _ in range(LATER_VERSIONS):
                kms.rotate_key("payments")
            kms.rotate_root()
            last = kms.rotate_key("payments").version.version
            shell.run("echo -n last | qkms encrypt payments > last.bin")
            kms.update_key("payments", allow_leases=False)
            kms.create_key("marker")
        shell.wait_until("qkms backup check backups", "reaches: .* 2 keys")
        for home in list(shell.servers):
            shell.servers.pop(home).kill()

        shell.run(
            f"{INIT} --ca witness/ca --for-restore --dir new --approver alice --approver bob --approver carol"
        )
        start(shell, "new")
        shell.run("qkms cert issue operator bob --ca witness/ca")
        shell.servers.pop(".").kill()
        shares = " ".join(f"--share-file {path}" for path in sorted((tmp_path / "safe").glob("*.txt"))[:3])
        restore = f"qkms backup restore backups --audit-until {until} {shares} --timeout 15s --accept-differences"
        output = shell.run_approved(restore, "from a backup")
        assert len(shell.read) == 1
        assert "when west-1 has brought the later versions back" in output
        shell.wait_until("qkms status", "restore-unfinished.* in the backup folder")

        shell.run(KMES.format("new"))
        shell.wait_until("qkms keys versions payments", "SUSPENDED", LATER_VERSIONS + 1)
        shell.wait_until("qkms status", "restore-unfinished.* suspended")
        shell.run_approved(f"qkms keys enable payments {last}", "enable")
        for name in ("first", "last"):
            assert shell.run_approved(f"qkms decrypt payments < {name}.bin", "plaintext").endswith(name)
        assert '"allow_leases": false' in shell.run("qkms keys get payments --json")
