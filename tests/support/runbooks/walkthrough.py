"""Follows pages of the manual in a real shell, with their example addresses mapped to loopback."""

import os
import re
import shlex
import subprocess
import textwrap
from pathlib import Path

from deployments.installed_programs import BIN, ENV, find_command
from qkms_client.cli.printing.failure import UNAVAILABLE, UNKNOWN
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from runbooks.documented_commands import ROOT, Block
from runbooks.shown_output import find_missing

_FENCED = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


def _read_section(page: str, heading: str) -> list[tuple[str, str]]:
    """Returns the language and the text of each block between a heading, or the title, and the next heading."""
    sections = re.split(r"\A# |^##+ ", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE)
    [section] = [text for text in sections if text.startswith(f"{heading}\n")]
    return [(language, textwrap.dedent(body)) for _, language, body in _FENCED.findall(section)]


def read_blocks(page: str, heading: str) -> list[str]:
    """Returns the code blocks of a section, without those that show output."""
    blocks = [text for language, text in _read_section(page, heading) if language != "text"]
    assert blocks, f"{page} has no code under {heading!r}"
    return blocks


def read_shown(page: str, heading: str) -> list[str]:
    """Returns the blocks of a section that show output."""
    blocks = [text for language, text in _read_section(page, heading) if language == "text"]
    assert blocks, f"{page} shows no output under {heading!r}"
    return blocks


def require_shown(page: str, heading: str, output: str) -> None:
    """Fails unless `output` has every line of output that a section shows."""
    missing = find_missing("\n".join(read_shown(page, heading)), output)
    assert not missing, f"{page} shows {missing} under {heading!r}, but the output was:\n{output}"


def split_commands(block: str) -> list[str]:
    """Returns the command lines of a block."""
    return Block("", block).lines


def by_hand(block: str, config: str = "node.toml") -> str:
    """Translates commands for an installed node as deploy.md does for a node that runs from one folder.

    The caller stops the node. `test_deploy_path.py` types the pages' commands on an installed node.
    """
    start = r"sudo (systemctl (re)?start qkms-node@|\S*examples/systemd/install-node )\S+"
    block = re.sub(r"sudo systemctl stop .*\n?", "", block)
    block = re.sub(start, f"qkms-node serve --config {config}", block)
    block = re.sub(r"/etc/qkms/[\w-]+/node\.toml", config, block)
    block = re.sub(r"/etc/qkms/[\w-]+", str(Path(config).parent), block)
    return re.sub(r"sudo (-u qkms )?", "", block)


class Shell:
    """An operator's terminal in `folder`, which finds the programs in `programs` first."""

    def __init__(self, folder: Path, programs: Path) -> None:
        self.folder = folder
        self.servers: dict[str, Process] = {}
        self._outputs: list[str] = []
        # The pages use fixed ports, so each test needs addresses of its own. A reserved port is a unique number.
        self._network = "127.{}.{}.".format(*divmod(free_ports(1)[0], 256))
        path = f"{programs}:{os.environ['PATH']}"
        if programs == BIN:
            path = f"{find_command('qkms').parent}:{path}"
        self._programs = programs
        self._environment = {"PATH": path, "HOME": str(folder), "PYTHONPATH": ""}

    def localize(self, text: str) -> str:
        """Replaces the example addresses."""
        return re.sub(r"kms-a\.example(:443)?", "10.0.0.1:9301", text).replace("10.0.0.", self._network)

    def run(self, block: str, at: str = ".", typed: str = "", status: int = 0) -> str:
        """Runs each command in the folder `at`; returns all output. A server keeps running, as `servers[at]`."""
        output = ""
        for line in split_commands(self.localize(block)):
            if exported := re.match(r"export (\w+)=(\S+)", line):
                self._environment[exported[1]] = self._run(f"echo -n {exported[2]}", at, "", 0)
            elif re.match(r"(/\S+/)?qkms-\w+ (serve|rehearse) ", line):
                self._serve(line, at)
            else:
                output += self._run(line, at, typed, status)
        return output

    def wait_until(self, line: str, pattern: str, count: int = 1) -> None:
        """Repeats a command until its output matches `pattern` `count` times."""

        def probe() -> None:
            output = self._execute(line, ".", "").stdout
            if len(re.findall(pattern, output, re.MULTILINE)) != count:
                raise NotYet(output)

        wait_for(f"{line} to show {pattern} {count} times", probe, 90, poll_s=0.5)

    def wait_until_shown(self, line: str, page: str, heading: str, block: int = 0) -> None:
        """Repeats a command that reports a state, until it prints one of the blocks that a section shows."""
        shown = read_shown(page, heading)[block]

        def probe() -> None:
            output = self._execute(self.localize(line), ".", "").stdout
            if missing := find_missing(shown, output):
                raise NotYet(f"{missing} is not in:\n{output}")

        wait_for(f"{line} to print what {page} shows under {heading!r}", probe, 90, poll_s=0.5)

    def require_shown(self, page: str, *headings: str) -> None:
        """Fails unless the commands so far have printed all the output that these sections show."""
        for heading in headings:
            require_shown(page, heading, "\n".join(self._outputs))

    def stop(self, at: str) -> None:
        """Stops the server that was started in a folder."""
        assert self.servers.pop(at).terminate() == 0

    def close(self) -> None:
        """Kills all servers."""
        for server in self.servers.values():
            server.kill()

    def _serve(self, line: str, at: str) -> None:
        assert at not in self.servers
        folder = self.folder / at
        program, *arguments = shlex.split(line, comments=True)
        command = [ENV, "-C", str(folder), str(self._programs / program), *arguments]
        self.servers[at] = Process(at, command, folder / "server.log", self._environment)
        self.servers[at].start()

    def _run(self, line: str, at: str, typed: str, status: int) -> str:
        """Retries while the cluster is unavailable: on a busy machine, the default timeouts cause elections."""
        retried = False

        def attempt() -> str:
            nonlocal retried
            done = self._execute(line, at, typed)
            if done.returncode in (UNAVAILABLE, UNKNOWN):
                retried = True
                raise NotYet(done.stdout)
            assert done.returncode == status or (retried and "_EXISTS" in done.stdout), f"{line}\n{done.stdout}"
            return done.stdout

        return wait_for(line, attempt, 90, poll_s=0.5)

    def _execute(self, line: str, at: str, typed: str) -> subprocess.CompletedProcess[str]:
        for server in self.servers.values():
            server.require_running()
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", line],
            cwd=self.folder / at,
            env=self._environment,
            input=typed,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=patient(120),
            start_new_session=True,  # without a terminal, prompts read `typed`
        )
        self._outputs.append(done.stdout)
        return done
