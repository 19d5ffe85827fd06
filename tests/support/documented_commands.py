"""Finds the commands in docs, --help and messages, and checks that they exist."""

import ast
import contextlib
import inspect
import io
import re
import shlex
import textwrap
from argparse import ArgumentParser, _SubParsersAction
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from unittest import mock

import click
from click.testing import CliRunner

import qkms_node.__main__
import qkms_qkd.kme.__main__
from qkms_chaos.__main__ import main as qkms_chaos
from qkms_client.agent.main import main as qkms_agent
from qkms_client.cli.main import main as qkms

ROOT = Path(__file__).resolve().parents[2]
DOCUMENTS = (ROOT / "README.md", ROOT / "SECURITY.md", *sorted((ROOT / "docs").glob("*/*.md")))
SOURCES = ("proto", "node", "qkd_adapter", "client", "chaos")

CLICK: dict[str, click.Group] = {"qkms": qkms, "qkms-agent": qkms_agent, "qkms-chaos": qkms_chaos}
ARGPARSE: dict[str, Callable[[], ArgumentParser]] = {
    "qkms-node": qkms_node.__main__.parser,
    "qkms-kme": qkms_qkd.kme.__main__.parser,
}
PROGRAMS = (*CLICK, *ARGPARSE, "make")

_FENCED = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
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
                yield from re.findall(r"(?:^|&& |\| |\()(qkms(?:-\w+)? [^|&)]+)", line)


def in_help() -> Iterator[Block]:
    """The examples in every command's --help."""
    for name, group in CLICK.items():
        for path, command in [(name, group), *_below(group, name)]:
            text = re.sub(r"^example: +", "  ", inspect.cleandoc(command.help or ""), flags=re.MULTILINE)
            for body in re.findall(r"(?:^ {2}.*\n?)+", text, re.MULTILINE):
                if any(f"{program} " in body for program in PROGRAMS):
                    yield Block(f"{path} --help", textwrap.dedent(body))
    for program, parser in ARGPARSE.items():
        # The epilog has two columns: the command and its description.
        lines = re.findall(rf"^ +({program} .*?)(?: {{2,}}.*)?$", parser().epilog or "", re.MULTILINE)
        yield Block(f"{program} --help", "\n".join(lines))


def _below(group: click.Group, path: str) -> Iterator[tuple[str, click.Command]]:
    for name, command in group.commands.items():
        yield f"{path} {name}", command
        if isinstance(command, click.Group):
            yield from _below(command, f"{path} {name}")


def problem_of(words: Sequence[str]) -> str:
    """The error of the program's own parser for a command line, which is not run; empty if it is valid."""
    program, *arguments = words
    if program == "make":
        known = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
        return "" if set(arguments) <= set(known) else "there is no such target"
    if program in CLICK:
        # Files need not exist, since the commands that create them were not run either.
        with (
            mock.patch.object(click.Command, "invoke", return_value=None),
            mock.patch.object(click.Path, "convert", lambda _, value, *__: value),
        ):
            done = CliRunner().invoke(CLICK[program], arguments)
        return done.output if done.exit_code else ""
    said = io.StringIO()
    try:
        with contextlib.redirect_stderr(said):
            ARGPARSE[program]().parse_args(arguments)
    except SystemExit:
        return said.getvalue()
    return ""


def mentioned(text: str) -> list[str]:
    """Commands named in running text or a message, such as `qkms root rotate`, even if incomplete."""
    return [command.rstrip(".") for command in _MENTIONED.findall(re.sub(r"\\\n\s*", "", text))]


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
    if program in CLICK:
        command: click.Command = CLICK[program]
        for name in path:
            assert isinstance(command, click.Group)
            command = command.commands[name]
        options = {name for option in command.params for name in (*option.opts, *option.secondary_opts)}
        return {*options, "--help"}, set(getattr(command, "commands", ()))
    parser = ARGPARSE[program]()
    for name in path:
        parser = _subparsers(parser)[name]
    return set(parser._option_string_actions), set(_subparsers(parser))


def _subparsers(parser: ArgumentParser) -> dict[str, ArgumentParser]:
    return next((dict(a.choices) for a in parser._actions if isinstance(a, _SubParsersAction)), {})
