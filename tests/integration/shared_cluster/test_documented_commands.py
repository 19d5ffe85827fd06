"""Checks that every command shown in docs, --help and by `make up` works as shown.

Commands run unchanged, except for SUBSTITUTED, on the shared cluster and in a folder that looks like a checkout
with `make up` running. Those in ONLY_PARSED are only checked by their program's parser. Every new command in a
page is run; if that is impossible, add it to ONLY_PARSED with the reason.
"""

import contextlib
import io
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from rich.console import Console

from qkms.pki.authority import Subject, certificate_request
from qkms_client.cli.printing.failure import DONE, REFUSED, SOME_FAILED, UNAVAILABLE, USAGE, WARNED
from qkms_client.errors import KeyExists
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from qkms_dev.up import print_access_commands
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
from runbooks.documented_commands import (
    CLICK,
    DOCUMENTS,
    GROUPS,
    ROOT,
    Block,
    elsewhere,
    in_document,
    in_help,
    in_messages,
    mentioned,
    problem_of,
    unknown_in,
)

pytestmark = pytest.mark.slow

# By the beginning of the command line; the longest match applies.
ONLY_PARSED = {
    "make": "installs, measures or tests; checked against the Makefile",
    "pip install": "changes the environment that runs the tests",
    "qkms approve": "needs a request that waits: test_approval_runbooks.py",
    "qkms cert intermediate": "changes the CAs of the shared cluster: test_cert_intermediate.py",
    "qkms cert issue sae east-a": "needs the CA of another cluster: test_example_topologies.py",
    "qkms cert issue sae west-a": "needs the CA of another cluster: test_example_topologies.py",
    "qkms cert register": "names a certificate of another cluster: test_revocation_runbooks.py",
    "qkms cert revoke": "is permanent: test_revocation_runbooks.py",
    "qkms backup check /mnt": "needs a backup folder: restore/test_folders.py",
    "qkms backup recover": "needs a backup folder with a destroyed version: restore/test_segments.py",
    "qkms backup restore /mnt": "needs a lost cluster: test_restore_runbook.py",
    "qkms cluster add tie-1": "would stay in the shared cluster: commands/test_sites.py",
    "qkms cluster promote": "waits for a machine that joins: test_member_runbooks.py",
    "qkms cluster replace": "waits for a machine that joins: test_member_runbooks.py",
    "qkms console": "runs until Ctrl-C: test_console.py",
    "qkms dev": "runs until Ctrl-C",
    "qkms docs": "prints prose, which would be taken for commands: commands/test_docs.py",
    "qkms issuer ": "makes the nodes fetch keys from another host: test_issuers.py",
    "qkms keys watch": "runs until Ctrl-C",
    "qkms audit query calls --follow": "runs until Ctrl-C: test_audit_budget.py",
    "qkms login": "needs the token of an issuer: test_logins.py",
    "qkms root policy ": "changes the shared cluster: commands/test_sites.py",
    "qkms sites ": "names the sites of another cluster: commands/test_sites.py",
    "qkms session": "waits for the other end: cli/test_main.py",
    "qkms-agent": "changes an interface of the machine: test_agent_with_wireguard.py",
    "qkms-chaos": "runs its own clusters for minutes, or checks their results",
    "qkms-kme conformance": "needs a purchased KME: test_conformance.py",
    "qkms-kme serve": "runs until Ctrl-C",
    "qkms-kme simulate": "computes for some seconds",
    "qkms-node init": "bootstraps another cluster: test_bootstrap.py",
    "qkms-node join": "is for another machine, with a token: test_member_runbooks.py",
    "qkms-node keep-history": "needs a cluster that was given up: test_standby.py",
    "qkms cluster add standby-1": "would stay in the shared cluster: test_standby.py",
    "qkms-node rehearse": "runs until Ctrl-C: test_standby.py",
    "qkms-node recover-admin": "revokes the administrator: test_revocation_runbooks.py",
    "qkms-node serve": "runs until Ctrl-C",
    "qkms-node trust-witness": "needs a double failure: test_rolling_upgrade.py",
}
RUN_ALL_THE_SAME = ("qkms-chaos list",)
# Other programs that may be run. Lines that need one missing from this machine are skipped.
OTHERS = ("age", "echo", "jq", "mkdir", "openssl", "tar")

SUBSTITUTED = {
    ":9101": ":{raft}",
    ":9201": ":{rpc}",
    "cluster remove node-1": "cluster remove node-4",
    "links watch": "links watch --count 1",
    "node-1.toml": "var/cluster/node-1/node.toml",
    "8f1d2b1e-...": "8f1d2b1e-0f5c-4f0e-9a57-0d1c54a8d0b5",
}

# Expected exit code and text of commands that are shown for a refusal, come too early here, or must print more.
ENDS = {
    "qkms apply setup.toml --dry-run": (WARNED, "to create"),
    "qkms cluster add": (DONE, "add --kme-url"),
    "qkms backup restore": (REFUSED, "CLUSTER_NOT_EMPTY"),
    "qkms decrypt-file dump.sql.age --out": (DONE, ""),
    "qkms decrypt-file dump.sql.age": (USAGE, "dump.sql already exists"),
    # This checkout consists of links. test_client_guides.py runs both commands in a plain folder.
    "qkms inspect-file .": (SOME_FAILED, "examples: FILE_ERROR: a symbolic link"),
    "qkms rewrap-file backups .": (SOME_FAILED, "1 rewrapped"),
    "qkms keys activate orders": (REFUSED, "ACTIVATION_TOO_EARLY"),
    "qkms-node accept-loss": (1, "To accept the loss, run this again with --yes"),
    "qkms-node continue-alone": (1, "in use by another process"),
}
ASK_FOR_SHARES = ("qkms backup verify", "qkms backup restore", "qkms recovery open")
# Phrases that begin with a program's name but are not commands.
PROSE = {
    "qkms development CA",
    "qkms supports only Linux",
    "qkms and gRPC need for their deadlines",
    "qkms dump.sql.age",  # the end of a command of age, with the plugin's name
    "qkms-node that is compatible with the cluster",
    "qkms-node qkms-client qkms-chaos",  # packages to uninstall
}


@pytest.fixture
def checkout(healthy: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The current folder, with the running cluster, this environment, and the files named in examples."""
    (tmp_path / "var").mkdir()
    (tmp_path / "var" / "cluster").symlink_to(healthy.cluster.layout.folder)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    for name in ("README.md", "examples"):
        (tmp_path / name).symlink_to(ROOT / name)
    for name in ("card.txt", "app.tar", "big.iso", "body.json", "dump.sql"):
        (tmp_path / name).write_text(f"what is in {name}")
    (tmp_path / "photos").mkdir()
    (tmp_path / "rows.json").write_text('{"id": 1, "card": "4111", "tenant": "7"}')
    (tmp_path / "strict.toml").write_text('[[rules]]\nactions = ["crypto.*"]\nkeys = ["pay.*"]\n')
    (tmp_path / "setup.toml").write_text((ROOT / "examples/shop/setup.toml").read_text() + '[keys."shop.more"]')
    pem = ec.generate_private_key(ec.SECP256R1()).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "key.pem").write_bytes(pem)
    shutil.copy(healthy.payments.profile.certificate, tmp_path / "stolen.pem")
    transfer = rsa.generate_private_key(65537, 2048).public_key()  # what a cloud gives out for an import
    for name, encoding in (("kek.pem", Encoding.PEM), ("WrappingPublicKey.bin", Encoding.DER)):
        (tmp_path / name).write_bytes(transfer.public_bytes(encoding, PublicFormat.SubjectPublicKeyInfo))
    (tmp_path / "kme-7.csr").write_bytes(certificate_request(Subject("urn:device:7", "KME 7"))[0])
    (tmp_path / "network.toml").write_text(network_of_the_page())
    bootstrap_cluster(
        tmp_path / "example", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example")
    )
    for name in ("backups", "pay.cards"):
        with contextlib.suppress(KeyExists):
            healthy.payments.create_key(name)
    with contextlib.suppress(KeyExists):
        healthy.payments.create_key("tde", exportable=True)
    with contextlib.suppress(KeyExists):
        healthy.payments.create_key("invoices")
        healthy.payments.rotate_key("invoices")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QKMS_PROFILE", "var/cluster/profile.toml")
    monkeypatch.setenv("PATH", f"{tmp_path / '.venv' / 'bin'}:{os.environ['PATH']}")
    yield tmp_path
    for node in healthy.nodes:
        healthy.operator.unseal(node, b"")


def network_of_the_page() -> str:
    """The example of docs/qkd/simulator.md, completed with the site that it omits."""
    example = re.findall(r"```toml\n(.*?)```", (ROOT / "docs" / "qkd/simulator.md").read_text(), re.DOTALL)[0]
    site = '[[sites]]\nid = "kme-2"\nlisten = "127.0.0.1:9302"\nlink_listen = "127.0.0.1:9402"\nsaes = ["node-2"]'
    return str(example).replace("# ...", site, 1)


@dataclass
class Typist:
    """Types command lines: our programs run in this process, others as subprocesses."""

    world: World
    ports: tuple[int, int]

    def problem(self, line: str) -> str:
        """The problem with a documented line; empty if it works as shown."""
        line = re.sub(r"\b10(\.\d+){3}\b", "127.0.0.1", line)  # the cluster dials the address of a new member
        for shown, real in SUBSTITUTED.items():
            line = line.replace(shown, real.format(raft=self.ports[0], rpc=self.ports[1]))
        if line.startswith(tuple(ONLY_PARSED)) and not line.startswith(RUN_ALL_THE_SAME):
            words = shlex.split(line.partition(" >> ")[0], comments=True)
            if words[0] == "make":
                words = [word for word in words if not re.match(r"[A-Z_]+=", word)]  # variables are not targets
            return "" if words[0] == "pip" else problem_of(words)
        if missing_in(line):
            return ""
        code, said = wait_for(line, lambda: self._served(line), 30)
        wanted, reason = next((end for start, end in ENDS.items() if line.startswith(start)), (DONE, ""))
        if (code, reason in said) == (wanted, True):
            return "\n".join(f"it names {c!r}" for c in mentioned(said) if c not in PROSE and unknown_in(c))
        # Several pages create the same key, which works only once.
        return "" if code == REFUSED and "_EXISTS: " in said else f"ended with {code}: {said}"

    def _served(self, line: str) -> tuple[int, str]:
        """Runs the line. Exit code 4 means that the cluster cannot serve it yet, and raises NotYet.

        So does a staged version that too few nodes have opened: one call waits only three seconds for them.
        """
        code, said = self.run(line)
        if code == UNAVAILABLE or "VERSION_NOT_VALIDATED" in said:
            raise NotYet(said)
        return code, said

    def run(self, line: str) -> tuple[int, str]:
        """Runs commands joined by | and &&; returns the status of the last one and the whole output."""
        tokens = shlex.shlex(line, posix=True, punctuation_chars=True)
        tokens.whitespace_split = True
        said = ""
        code = 0
        for joined, command in groupby(tokens, "&&".__eq__):
            if joined or code:
                continue
            data = self.typed(line)
            for piped, words in groupby(command, "|".__eq__):
                if not piped:
                    code, data, errors = self.one(list(words), data)
                    said += errors
            said += data.decode(errors="replace")
        return code, said

    def typed(self, line: str) -> bytes:
        """The input that a person types at the command's prompt."""
        if not line.startswith(ASK_FOR_SHARES):
            return b""
        wait_for("the root to be sealed to the recovery key", self._recoverable, 60)
        return b"".join(path.read_bytes() for path in sorted(Path("var/shares").iterdir())[:3])

    def _recoverable(self) -> None:
        if not self.world.operator.get_recovery().epochs:
            raise NotYet("no root epoch opens with the shares yet")

    def one(self, words: list[str], data: bytes) -> tuple[int, bytes, str]:
        """Status, stdout and stderr of one command with its redirections."""
        target = None
        while len(words) > 2 and words[-2] in ("<", ">"):
            if words[-2] == "<":
                data = Path(words[-1]).read_bytes()
            else:
                target = Path(words[-1])
            words = words[:-2]
        code, out, errors = started(words, data)
        if target is not None:
            target.write_bytes(out)
            out = b""
        return code, out, errors


def missing_in(text: str) -> list[str]:
    """The programs in a text that this machine does not have."""
    return [name for name in OTHERS if re.search(rf"\b{name} ", text) and not shutil.which(name)]


def started(words: Sequence[str], data: bytes) -> tuple[int, bytes, str]:
    """Runs a program with `data` on standard input."""
    program, *arguments = words
    if Path(program).name in CLICK:
        done = CliRunner().invoke(CLICK[Path(program).name], arguments, input=data)
        return done.exit_code, done.stdout_bytes, done.stderr + (repr(done.exception) if done.exception else "")
    if program in ("qkms-node", "qkms-kme"):
        out = io.StringIO()
        with (
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(out),
            pytest.MonkeyPatch.context() as patch,
        ):
            patch.setattr(sys, "argv", list(words))
            try:
                code = GROUPS[program]() or 0
            except SystemExit as end:
                code = int(end.code or 0)
        return code, out.getvalue().encode(), ""
    if program not in OTHERS:
        return 1, b"", f"{program} is in neither OTHERS nor ONLY_PARSED"
    ran = subprocess.run(words, input=data, capture_output=True, timeout=patient(60), check=False)
    return ran.returncode, ran.stdout, ran.stderr.decode()


def in_bash(text: str) -> str:
    """Runs a block in a real shell, as typed; returns its output."""
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", text], capture_output=True, text=True, timeout=patient(60), check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def typist(healthy: World, checkout: Path) -> Typist:
    first, second = free_ports(2)
    return Typist(healthy, (first, second))


def type_all(typist: Typist, blocks: Sequence[Block]) -> None:
    """Types every line in order; fails with a list of all problems."""
    found = []
    for block in blocks:
        if "$(" in block.text:
            if not missing_in(block.text):
                in_bash(block.text)
            continue
        for line in block.lines:
            if problem := typist.problem(line):
                found.append(f"{block.source}: {line}\n  {problem}")
    assert not found, "\n".join(found)


@pytest.mark.cluster
def test_the_first_key_in_python_and_in_the_shell(checkout: Path) -> None:
    readme = (ROOT / "README.md").read_text()
    python = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)[0]
    assert "start `.venv/bin/python` and paste" in readme.partition("```python")[0]
    assert len([line for line in python.splitlines() if line.strip()]) <= 10
    pasted = subprocess.run(
        [".venv/bin/python", "-i", "-W", "error"],
        input=(python + "\n") * 2,
        capture_output=True,
        text=True,
        timeout=patient(60),
    )
    assert "Error" not in pasted.stderr
    printed, again = pasted.stdout.splitlines()  # the interpreter echoes every unassigned result
    assert again == printed.replace("version 1", "version 2")
    assert "attack at dawn" in printed
    assert f"It prints `{printed}`" in readme
    shell = next(block for block in in_document(ROOT / "README.md") if "export" in block.text)
    said = in_bash(shell.text)
    assert "node-1" in said
    assert said.endswith("secret")


@pytest.mark.cluster
def test_commands_of_the_pages(typist: Typist) -> None:
    # test_encryptors.py covers the shell functions of encryptors.md, and the test above the lines that export the
    # profile.
    elsewhere = ("north()", "export ")
    blocks = [b for page in DOCUMENTS for b in in_document(page) if not b.text.startswith(elsewhere)]
    assert len(blocks) > 20
    for page in (each for each in DOCUMENTS if each.name != "setup.md"):  # that page applies its file itself
        for setup in re.findall(r"```toml\n(prefix = .*?)```", page.read_text(), re.DOTALL):
            Path("guide.toml").write_text(setup)
            assert not typist.problem("qkms apply guide.toml --yes")
    type_all(typist, blocks)


@pytest.mark.cluster
def test_examples_of_help(typist: Typist) -> None:
    blocks = list(in_help())
    assert len(blocks) > 35
    type_all(typist, blocks)


@pytest.mark.cluster
def test_commands_printed_by_up(typist: Typist) -> None:
    printed = io.StringIO()
    print_access_commands(Console(file=printed), typist.world.cluster)
    commands = re.findall(r"^(?:operator|service): +(.*)$", printed.getvalue(), re.MULTILINE)
    assert len(commands) == 3
    for command in commands:
        assert shutil.which(command.split()[0])
        assert not typist.problem(command)


def test_commands_for_other_machines_are_valid() -> None:
    found = [(page.name, command) for page in DOCUMENTS for command in elsewhere(page)]
    assert len(found) > 10
    assert not [(*one, problem) for one in found if (problem := problem_of(shlex.split(one[1], comments=True)))]


def test_commands_named_in_texts_and_messages() -> None:
    named = list(in_messages())
    for page in DOCUMENTS:
        text = re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)
        quoted = " ".join(f"`{each}`".replace("\n", " ") for each in re.findall(r"`([^`]+)`", text))
        named += [(page.name, command) for command in mentioned(quoted)]
    assert len(named) > 100
    assert not {(where, command) for where, command in named if command not in PROSE and unknown_in(command)}
