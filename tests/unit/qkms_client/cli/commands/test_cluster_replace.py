"""`qkms cluster replace` says where it stands whenever it stops. The whole path: test_member_runbooks.py."""

import json
import time
from types import SimpleNamespace

import pytest

from one_node.cluster_commands import profile as profile
from one_node.cluster_commands import qkms as qkms
from one_node.cluster_commands import server as server
from qkms_client import Client, errors
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.node, pytest.mark.slow]

REPLACE = ("replace", "memory-1", "node-4")
ADDRESSES = ("--raft-address", "127.0.0.4:5", "--rpc-address", "127.0.0.4:6")


@pytest.fixture
def run(qkms):
    yield lambda *more: qkms(*REPLACE, *ADDRESSES, "--server", "127.0.0.1:7", *more)
    qkms("remove", "node-4")


def test_a_dry_run_changes_nothing(run, qkms):
    assert run("--dry-run").stdout == "next: add node-4 as a learner\n"
    assert "node-4" not in qkms("members").stdout


def test_a_timeout_names_the_step_and_a_further_run_keeps_the_token(run):
    late = run("--json", "--timeout", str(patient(1)))
    added, *later = map(json.loads, late.stdout.splitlines())
    assert (late.exit_code, added["action"]) == (4, "ADD")
    # The leader's next round finds that Raft refuses the learner, and the wait then names that reason.
    waiting = ("WAIT", "node-4 to join and start")
    refused = ("WAIT", f"{waiting[1]} (refused: this node runs in memory; no other member can join it)")
    assert [(step["action"], step["description"]) for step in later] in ([waiting], [waiting, refused], [refused])
    assert added["invitation"]["member"]["replaces"] == "memory-1"
    assert "out of time at the step: waiting for node-4 to join and start" in late.stderr
    assert "add --new-token" in late.stderr
    again = run("--no-wait")
    assert (again.exit_code, again.stdout) == (0, "")
    renewed = run("--no-wait", "--new-token").stdout
    assert "The token: node-4." in renewed
    assert added["invitation"]["token"] not in renewed


def test_a_token_whose_response_is_lost_is_issued_again(run, monkeypatch):
    add_member = Client.add_member
    calls = []

    def lose_first_response(*arguments, **options):
        calls.append(add_member(*arguments, **options))
        if len(calls) == 1:
            raise errors.OutcomeUnknown("no response")
        return calls[-1]

    monkeypatch.setattr(Client, "add_member", lose_first_response)
    output = run("--timeout", str(patient(1))).stdout
    assert [call.token in output for call in calls] == [False, True]


def test_an_interruption_says_how_to_go_on(run, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(
        "qkms_client.cli.commands.cluster.replace.time", SimpleNamespace(monotonic=time.monotonic, sleep=interrupt)
    )
    stopped = run()
    assert (stopped.exit_code, "The token: node-4." in stopped.stdout) == (9, True)
    assert "to go on: run the same command again" in stopped.stderr


def test_bad_input_changes_nothing(run, qkms, tmp_path):
    assert run("--ca", str(tmp_path)).exit_code == 2
    assert run("--host", "127.0.0.4").exit_code == 2
    assert "no node can enrol node-4" in qkms(*REPLACE, *ADDRESSES).stderr
    assert "node-4" not in qkms("members").stdout


def lose_removal_responses(monkeypatch):
    remove_member = Client.remove_member

    def remove(*arguments, **options):
        remove_member(*arguments, **options)
        raise errors.OutcomeUnknown("no response")

    monkeypatch.setattr(Client, "remove_member", remove)


def test_no_wait_does_not_stop_between_the_removal_and_the_addition(run, qkms, monkeypatch):
    """The site would stay without a node, and the next root would have no QKD."""
    server = ("--server", "127.0.0.1:7")
    assert qkms("add", "node-4", *ADDRESSES, *server, "--no-wait").exit_code == 0
    lose_removal_responses(monkeypatch)
    done = qkms("replace", "node-4", "node-4", *server, "--no-wait")
    assert (done.exit_code, "The token: node-4." in done.stdout) == (0, True), done.output
