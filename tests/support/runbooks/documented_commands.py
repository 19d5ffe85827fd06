"""Finds the commands in docs, --help and messages, and checks that they exist."""

import ast
import inspect
import re
import shlex
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from unittest import mock

import click
from click.testing import CliRunner

from qkms_chaos.__main__ import main as qkms_chaos
from qkms_client.agent.main import main as qkms_agent
from qkms_client.cli.main import main as qkms
from qkms_node.cli.main import main as qkms_node
from qkms_qkd.kme.__main__ import main as qkms_kme

ROOT = Path(__file__).resolve().parents[3]
DOCUMENTS = (ROOT / "README.md", ROOT / "SECURITY.md", *sorted((ROOT / "docs").glob("*/*.md")))
SOURCES = ("proto", "node", "qkd_adapter", "client", "chaos")

CLICK: dict[str, click.Group] = {"qkms": qkms, "qkms-agent": qkms_agent, "qkms-chaos": qkms_chaos}
"""The programs that tests may run in their own process."""
GROUPS = {**CLICK, "qkms-node": qkms_node, "qkms-kme": qkms_kme}
PROGRAMS = (*GROUPS, "make")

_FENCED = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
_REDIRECTION = re.compile(r" (?:>>?|<) (?=[^']*(?:'[^']*'[^']*)*$)")  # outside single quotes
_INDENTED = re.compile(r"(?<=\n\n)(?: {4}.*\n)+")
_MENTIONED = re.compile(r"(?<![\w/.:-])qkms(?:-(?:agent|chaos|node|kme))?(?: [\w-][^\s`'\"(),;:]*)+")


@dataclass(frozen=True)
class Block:
    """Commands shown together, and their source."""

    source: str
    text: str

    @property
    def lines(self) -> list[str]:
        """The command lines: continuation lines are joined and comments removed."""
        joined = re.sub(r"\\\n\s*", "", self.text)
        joined = re.sub(r"\|\s*\n\s*", "| ", joined)
        return [line for line in map(str.strip, joined.splitlines()) if line and not line.startswith("#")]


def in_document(path: Path) -> Iterator[Block]:
    """The shell blocks of a page, and other blocks that begin with one of our programs."""
    text = path.read_text()
    rest = _FENCED.sub("", text)
    found = [(language, body) for _, language, body in _FENCED.findall(text)]
    found += [("", body) for body in _INDENTED.findall(rest)]
    for language, body in found:
        block = Block(path.relative_to(ROOT).as_posix(), textwrap.dedent(body))
        if language == "sh" or (not language and block.lines and block.lines[0].split()[0] in PROGRAMS):
            yield block


def elsewhere(path: Path) -> Iterator[str]:
    """Our commands in a page's blocks for other machines (`bash`), which are not run."""
    for _, language, body in _FENCED.findall(path.read_text()):
        if language == "bash":
            for line in Block("", textwrap.dedent(body)).lines:
                plain = _REDIRECTION.split(re.sub(r"\$\(cat \S+?\)", "CONTENT", line))[0]
                yield from re.findall(r"(?:^(?:sudo (?:-u qkms )?)?|&& |\| |\()(qkms(?:-\w+)? [^|&)]+)", plain)


def in_help() -> Iterator[Block]:
    """The examples in every command's --help."""
    for name, group in GROUPS.items():
        for path, command in [(name, group), *_below(group, name)]:
            text = re.sub(r"^example: +", "  ", inspect.cleandoc(command.help or ""), flags=re.MULTILINE)
            for body in re.findall(r"(?:^ {2}.*\n?)+", text, re.MULTILINE):
                if any(f"{program} " in body for program in PROGRAMS):
                    yield Block(f"{path} --help", textwrap.dedent(body))


def _below(group: click.Group, path: str) -> Iterator[tuple[str, click.Command]]:
    commands = list(group.commands.items())
    for number, (name, command) in enumerate(commands):
        if any(command is earlier for _, earlier in commands[:number]):
            continue  # a former name
        yield f"{path} {name}", command
        if isinstance(command, click.Group):
            yield from _below(command, f"{path} {name}")


def problem_of(words: Sequence[str]) -> str:
    """The error of the program's own parser for a command line, which is not run; empty if it is valid."""
    program, *arguments = words
    if program == "make":
        known = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
        return "" if set(arguments) <= set(known) else "there is no such target"
    # Files need not exist, since the commands that create them were not run either.
    with (
        mock.patch.object(click.Command, "invoke", return_value=None),
        mock.patch.object(click.Path, "convert", lambda _, value, *__: value),
    ):
        done = CliRunner().invoke(GROUPS[program], arguments)
    return done.output if done.exit_code else ""


def mentioned(text: str) -> list[str]:
    """Commands named in running text or a message, such as `qkms root rotate`, even if incomplete."""
    sentences = re.split(r"(?<=\w)\. (?=[A-Z])", re.sub(r"\\\n\s*", "", text))
    return [command.rstrip(".") for sentence in sentences for command in _MENTIONED.findall(sentence)]


def in_messages() -> Iterator[tuple[str, str]]:
    """The commands named in the source's texts, with their files; docstrings are left out."""
    for path in (path for folder in SOURCES for path in sorted((ROOT / folder).rglob("*.py"))):
        source = path.read_text()
        if not _MENTIONED.search(source) or path.name.endswith(("_pb2.py", "_pb2_grpc.py")):
            continue
        tree = list(ast.walk(ast.parse(source)))
        unseen = {id(node.value) for node in tree if isinstance(node, ast.Expr)}
        for node in tree:
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in unseen:
                for command in mentioned(node.value):
                    yield path.relative_to(ROOT).as_posix(), command


def unknown_in(command: str) -> str:
    """The first unknown subcommand or option of a mentioned command; empty if there is none."""
    program, *words = shlex.split(re.sub(r"[\[\]]|\.\.\.", " ", command))
    options, below = _offer(program, ())
    path: tuple[str, ...] = ()
    for word in words:
        if word.startswith("--"):
            if word.partition("=")[0] not in options:
                return word
        elif word in below:
            path = (*path, word)
            options, below = _offer(program, path)
        elif not path:
            return word
    return ""


@cache
def _offer(program: str, path: tuple[str, ...]) -> tuple[set[str], set[str]]:
    """The options and subcommands of a command."""
    command: click.Command = GROUPS[program]
    for name in path:
        assert isinstance(command, click.Group)
        command = command.commands[name]
    options = {name for option in command.params for name in (*option.opts, *option.secondary_opts)}
    return {*options, "--help"}, set(getattr(command, "commands", ()))
