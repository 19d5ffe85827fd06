"""Text and JSON output of `qkms cluster` against an in-memory node."""

import asyncio
import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

from one_node.cluster_commands import Line
from one_node.cluster_commands import profile as profile
from one_node.cluster_commands import qkms as qkms
from one_node.cluster_commands import server as server
from one_node.local_node import local_node
from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import Client
from qkms_client.cli.main import main
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import EnrolSection
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node


def test_adding_prints_the_command_to_run_on_the_new_machine(qkms: Line) -> None:
    where = ("--raft-address", "127.0.0.4:9101", "--rpc-address", "127.0.0.4:9201", "--no-wait")
    text = qkms("add", "node-4", *where)
    assert text.exit_code == 0
    command, _, rest = text.output.partition("The token: ")
    assert "qkms-node join --token - " in command
    assert rest.startswith("node-4.")
    assert "node-4." not in command, "every user of the machine can read command lines"
    assert "--ca-fingerprint " in text.output
    result = json.loads(qkms("add", "node-4", *where, "--json").output)
    assert result["token"] not in text.output, "each call creates a new token"
    assert result["member"]["role"] == "LEARNER"
    repeated = qkms("add", "node-4", *where, "--request-id", result["request_id"])
    assert repeated.exit_code == 0
    assert "already added by this request" in repeated.output
    assert "node-4." not in repeated.output, "a new token needs a new request"
    listed = qkms("members")
    assert [line.split()[:3] for line in listed.output.splitlines()[1:]] == [
        ["memory-1", "voter", "voter"],
        ["node-4", "learner", "-"],
    ]
    assert qkms("remove", "node-4").output == "node-4 is no longer a member\n"


def test_a_change_that_takes_longer_is_reported_as_recorded(qkms: Line) -> None:
    where = ("--raft-address", "127.0.0.5:9101", "--rpc-address", "127.0.0.5:9201")
    refused = qkms("add", "node-5", *where)
    assert (refused.exit_code, "no node can enrol node-5" in refused.output) == (2, True)
    assert "node-5" not in qkms("members").output
    waiting = qkms("add", "node-5", *where, "--server", "127.0.0.1:9203", "--timeout", str(patient(0.4)))
    assert waiting.exit_code == 4
    assert "still waiting for node-5 to be admitted" in waiting.output
    assert qkms("promote", "node-5").exit_code == 3
    assert qkms("transfer").exit_code == 3
    assert "MEMBER_NOT_FOUND" in qkms("remove", "node-9").output


def test_an_expiring_certificate_of_the_caller_prints_a_warning(profile: Path, tmp_path: Path) -> None:
    text = profile.read_text()
    certificate = Path(text.split('certificate = "')[1].split('"')[0])
    authority = DevelopmentPki(certificate.parents[1])
    assert "your certificate" not in CliRunner().invoke(main, ["status", "--profile", str(profile)]).output
    ends = datetime.now(UTC) + timedelta(days=5, hours=1)
    authority.issue(Identity("service", "admin"), not_before=datetime.now(UTC) - timedelta(1), not_after=ends)
    told = CliRunner().invoke(main, ["status", "--profile", str(profile)])
    assert "expires in 5 days. The nodes refuse your calls" in told.output
    assert "qkms cert renew" in told.output


async def test_a_node_is_not_added_while_nobody_could_sign_its_certificate(tmp_path: Path) -> None:
    enrol = EnrolSection(listen=f"127.0.0.1:{free_ports(1)[0]}")
    async with local_node(tmp_path / "node", enrol=enrol) as node:
        profile = write_profile(node.profile(), tmp_path / "profile.toml")
        where = ["--raft-address", "127.0.0.5:9101", "--rpc-address", "127.0.0.5:9201"]
        add = ["cluster", "add", "node-5", *where, "--profile", str(profile)]
        refused = await asyncio.to_thread(CliRunner().invoke, main, add)
    assert (refused.exit_code, "no node can sign a certificate for node-5" in refused.output) == (2, True)


async def test_an_empty_line_ends_the_status_table_before_the_approvers(tmp_path: Path) -> None:
    approvers = ("spiffe://example/operator/a", "spiffe://example/operator/b")
    async with local_node(tmp_path / "node", approvers=approvers) as node:
        profile = write_profile(node.profile(), tmp_path / "profile.toml")
        shown = await asyncio.to_thread(CliRunner().invoke, main, ["status", "--profile", str(profile)])
    assert f"\n\napprovers: {', '.join(approvers)}\n" in shown.stdout


ADD = ("--raft-address", "127.0.0.1:5", "--rpc-address", "127.0.0.1:6", "--server", "127.0.0.1:7")


def test_add_shows_the_token_if_the_admission_times_out(qkms: Line) -> None:
    late = qkms("add", "node-6", *ADD, "--timeout", str(patient(0.4)), "--json")
    qkms("remove", "node-6")
    assert late.exit_code == 4
    assert json.loads(late.stdout)["token"].startswith("node-6.")


def test_add_shows_the_token_if_the_wait_is_interrupted(qkms: Line, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Client, "list_members", interrupt)
        interrupted = qkms("add", "node-7", *ADD)
    qkms("remove", "node-7")
    assert interrupted.exit_code == 9
    assert "The token: node-7." in interrupted.stdout
    assert "the token above is valid" in interrupted.stderr


def test_a_member_that_is_added_again_is_told_to_keep_its_folder(qkms: Line) -> None:
    member = json.loads(qkms("members", "--json").stdout)[0]
    where = ("--raft-address", member["raft_address"], "--rpc-address", member["rpc_address"])
    again = qkms("add", member["id"], *where, "--sae-id", member["sae_id"], "--no-wait")
    assert "Use its present folder" in again.stderr
    new = qkms("add", "node-8", *ADD, "--no-wait")
    qkms("remove", "node-8")
    assert "qkms cluster promote node-8" in new.stderr


def test_a_replacement_warns_that_an_empty_host_keeps_the_addresses(qkms: Line) -> None:
    replace = ("replace", "memory-1", "memory-1", "--dry-run")
    assert "--host is empty" in qkms(*replace, "--host", "").stderr
    assert "--host is empty" not in qkms(*replace).stderr


def test_a_removal_that_only_the_sdk_has_repeated_counts_as_new(qkms, monkeypatch):
    remove_member = Client.remove_member

    def remove_twice(client, node_id, **_):
        first = remove_member(client, node_id)
        return remove_member(client, node_id, request_id=first.request_id)

    qkms("add", "node-77", "--raft-address", "127.0.0.77:5", "--rpc-address", "127.0.0.77:6", "--no-wait")
    monkeypatch.setattr(Client, "remove_member", remove_twice)
    assert "node-77 is no longer a member" in qkms("remove", "node-77").output
