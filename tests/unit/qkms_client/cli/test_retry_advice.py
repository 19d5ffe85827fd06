"""If a response is lost, the command that qkms suggests works as printed and has no second effect."""

import re
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from click.testing import CliRunner, Result

from qkms_client.cli.main import main
from qkms_client.cli.printing import failure
from qkms_client.errors import DeadlineExceeded
from qkms_client.sync.runner import Runner
from qkms_client.testing import MemoryServer
from qkms_client.transport.flow import Event, Send
from qkms_dev.cluster.waits import patient
from runbooks.command_tree import commands
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

Run = Callable[..., Result]

ISSUER = "K --url https://localhost:1 --audience a --claim sub=b --principal spiffe://qkms.dev/service/b --yes"
# Commands to run first, and the arguments. K stands for a new name.
CASES = {
    "keys create": ("", "K"),
    "keys update": ("keys create K", "K --label a=b"),
    "keys rotate": ("keys create K", "K"),
    "keys disable": ("keys create K", "K"),
    "keys enable": ("keys create K; keys disable K", "K"),
    "keys destroy": ("keys create K; keys rotate K", "K 1"),
    "keys restore": ("keys create K; keys rotate K; keys destroy K 1", "K 1"),
    "keys erase": ("keys create K", "K"),
    "keys stage": ("keys create K", "K"),
    "keys validate": ("keys create K; keys stage K", "K 2"),
    "keys activate": ("keys create K --max-staleness 0; keys stage K; keys validate K 2", "K 2"),
    "keys abort": ("keys create K; keys stage K", "K 2"),
    "keys compromise": ("keys create K", "K 1"),
    "keys delete": ("keys create K --no-version", "K"),
    "keys import-parameters": ("keys create K --no-version", "K --public-out K.pub"),
    "policy create": ("", "K --allow keys.get --key '*'"),
    "policy update": ("policy create K --allow keys.get --key '*'", "K --allow keys.list --key '*' --yes"),
    "policy delete": ("policy create K --allow keys.get --key '*'", "K"),
    "role create": ("policy create K --allow keys.get --key '*'", "K --policy K --principal p"),
    "role update": (
        "policy create K --allow keys.get --key '*'; role create K --policy K --principal p",
        "K --policy K --principal q --yes",
    ),
    "role delete": ("policy create K --allow keys.get --key '*'; role create K --policy K --principal p", "K"),
    "tenant create": ("", "K --max-keys 3"),
    "tenant update": ("tenant create K", "K --max-keys 3"),
    "tenant delete": ("tenant create K", "K"),
    "issuer create": ("", ISSUER),
    "issuer update": (f"issuer create {ISSUER}", "K --revoke-logins"),
    "issuer delete": (f"issuer create {ISSUER}", "K"),
    "grant create": ("keys create K", "someone --action keys.get --key K --ttl 60"),
    "root rotate": ("", ""),
    "root policy": ("root policy --from-nodes", "pqc_only"),
    "sites add": ("", "K"),
    "sites remove": ("sites add K", "K"),
    "sites move": ("sites add K", "memory-1 K"),
    "sites prefer": ("sites add K", "K"),
    "audit anchor": ("", "memory-1"),
}
# These need other members, or a name from an answer, and are repeated like the rest; or have tests below.
NOT_HERE = {
    *("cluster promote", "cluster remove", "cluster transfer", "cluster add"),
    *("cert revoke", "grant revoke", "token revoke", "keys import", "sites link", "sites unlink"),
    "keys retire",  # only for a selection: test_many_keys.py
}


@pytest.fixture(scope="module")
def qkms(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    """Runs a command line against an in-memory node."""
    with MemoryServer(timeout_s=patient(15)) as server:
        path = write_profile(server.profile("payments"), tmp_path_factory.mktemp("profile") / "profile.toml")

        def run(line: str, *more: str, data: bytes = b"") -> Result:
            environment = {"QKMS_PROFILE": str(path)}
            return CliRunner().invoke(main, [*shlex.split(line), *more], input=data, env=environment)

        yield run


@contextmanager
def lost(
    method: str = "", interrupt: type[BaseException] | None = None, times: int = sys.maxsize
) -> Iterator[None]:
    """Loses the answers to one mutation, or to all of them, after the node has applied it."""
    send = Runner._send
    left = iter(range(times))

    def deaf(self: Runner, step: Send) -> Event:
        event = send(self, step)
        if not step.method.mutation or method not in ("", step.method.name) or next(left, None) is None:
            return event
        if interrupt is not None:
            raise interrupt
        return Event(event.time, error=DeadlineExceeded("lost"))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Runner, "_send", deaf)
        yield


def test_every_command_with_a_request_id_is_covered() -> None:
    repeatable = {name for name, command in commands(main) if any(p.name == "request_id" for p in command.params)}
    assert repeatable == CASES.keys() | NOT_HERE


@pytest.mark.parametrize("command", CASES)
@pytest.mark.parametrize("interrupt", [None, KeyboardInterrupt], ids=["lost", "interrupted"])
def test_the_suggested_command_has_no_second_effect(
    qkms: Run,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    command: str,
    interrupt: type[BaseException] | None,
    skipped_pauses,
) -> None:
    monkeypatch.chdir(tmp_path)
    name = f"k{uuid4().hex[:12]}"
    before, arguments = (text.replace("K", name) for text in CASES[command])
    for line in filter(None, before.split("; ")):
        assert qkms(line).exit_code == failure.DONE, line
    with skipped_pauses(), lost(interrupt=interrupt):
        first = qkms(f"{command} {arguments}", "--timeout", str(patient(0.5)))
    assert first.exit_code == failure.UNKNOWN, first.output
    (suggested,) = re.findall(r"run the same command with (.*)", first.stderr)
    again = qkms(f"{command} {arguments} {suggested}")
    assert again.exit_code == failure.DONE, again.output


@pytest.mark.parametrize("command", CASES)
def test_the_same_command_twice_has_one_effect(qkms, monkeypatch, tmp_path, command):
    monkeypatch.chdir(tmp_path)
    name = f"k{uuid4().hex[:12]}"
    before, arguments = (text.replace("K", name) for text in CASES[command])
    for line in filter(None, before.split("; ")):
        assert qkms(line).exit_code == failure.DONE, line
    request = str(uuid4())
    wait = "--wait" if command == "root rotate" else ""
    for _ in range(2):
        result = qkms(f"{command} {arguments} {wait} --request-id {request}")
        assert result.exit_code == failure.DONE, result.output
        (tmp_path / f"{name}.pub").unlink(missing_ok=True)
    effects = qkms(f"audit query mutations --of-request {request} --json")
    assert len(effects.stdout.splitlines()) == 1, effects.output


@pytest.mark.parametrize("interrupt", [None, KeyboardInterrupt], ids=["lost", "interrupted"])
def test_an_import_is_retried_with_the_same_wrapped_material(
    qkms: Run,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    interrupt: type[BaseException] | None,
    skipped_pauses,
) -> None:
    name = f"k{uuid4().hex[:12]}"
    monkeypatch.chdir(tmp_path)
    assert qkms(f"keys create {name} --no-version").exit_code == failure.DONE
    with skipped_pauses(), lost("ImportVersion", interrupt):
        first = qkms(f"keys import {name} --timeout {patient(0.5)}", data=bytes(range(32)))
    assert first.exit_code == failure.UNKNOWN, first.output
    (suggested,) = re.findall(r"^  qkms (.*)$", first.stderr, re.MULTILINE)
    for _ in range(2):
        assert "IMPORTED" in qkms(suggested).stdout
    assert len(qkms(f"keys versions {name}").stdout.splitlines()) == 2


def test_a_retried_add_creates_a_new_token_but_no_second_member(qkms: Run, skipped_pauses) -> None:
    add = "cluster add node-9 --raft-address 127.0.0.1:1 --rpc-address 127.0.0.1:2 --no-wait"
    with skipped_pauses(), lost("AddMember"):
        first = qkms(f"{add} --timeout {patient(0.5)}")
    assert first.exit_code == failure.UNKNOWN, first.output
    assert "run the same command again, without --request-id" in first.stderr
    assert "The token: node-9." in qkms(add).stdout


def test_retried_add_returns_token(qkms: Run) -> None:
    with lost("AddMember", times=1):
        added = qkms("cluster add node-8 --raft-address 127.0.0.1:3 --rpc-address 127.0.0.1:4 --no-wait")
    assert added.exit_code == failure.DONE, added.output
    assert "The token: node-8." in added.stdout


def test_an_import_without_a_wrapping_key_can_be_retried(qkms: Run, skipped_pauses) -> None:
    name = f"k{uuid4().hex[:12]}"
    assert qkms(f"keys create {name} --no-version").exit_code == failure.DONE
    with skipped_pauses(), lost("GetImportParameters"):
        first = qkms(f"keys import {name} --timeout {patient(0.5)}", data=bytes(range(32)))
    assert first.exit_code == failure.UNAVAILABLE, first.output
    assert "nothing was imported" in first.stderr


def test_parameters_of_another_key_are_refused(qkms: Run) -> None:
    refused = qkms(f"keys import mine --parameters keys/yours/imports/{uuid4()}", data=b"x")
    assert refused.exit_code == failure.USAGE
    assert "do not belong to" in refused.stderr


def test_a_token_whose_secret_was_lost_is_replaced_by_another(qkms: Run, skipped_pauses) -> None:
    with skipped_pauses(), lost():
        first = qkms("token create somebody", "--timeout", str(patient(0.5)))
    assert first.exit_code == failure.UNKNOWN, first.output
    assert "run the same command again; a token that nobody has seen only expires" in first.stderr
    assert qkms("token create somebody").exit_code == failure.DONE
