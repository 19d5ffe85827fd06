"""cli.md: the commands and options of all programs, from their click groups."""

import re
from collections.abc import Iterator
from importlib import import_module

import click
from scripts.reference.markdown import code, codes, fence, inline, link, prose, table

PROGRAMS = {
    "qkms": "qkms_client.cli.main",
    "qkms-agent": "qkms_client.agent.main",
    "qkms-node": "qkms_node.cli.main",
    "qkms-kme": "qkms_qkd.kme.__main__",
    "qkms-chaos": "qkms_chaos.__main__",
}
INTRODUCTION = """\
Every command prints the same text with `--help`. The [guide](../develop/command-line.md) shows how to use `qkms`
in scripts, and [Errors](errors.md) explains its exit codes. `age-plugin-qkms [--post-quantum] KEY` prints the
recipient for `age -r` ([files](../develop/files.md#with-age))."""


def render() -> Iterator[str]:
    """Yields the blocks of the page."""
    yield "# Command-line reference"
    yield INTRODUCTION
    roots = [click.Context(import_module(module).main, info_name=name) for name, module in PROGRAMS.items()]
    yield _index("Program", roots)
    for root in roots:
        yield from _render_command(root)


def _render_command(context: click.Context) -> Iterator[str]:
    command, children = context.command, list(_list_children(context))
    yield f"{'#' * (2 + _path(context).count(' '))} {_path(context)}"
    yield fence(" ".join([_path(context), *command.collect_usage_pieces(context)]))
    yield prose((command.help or "").partition("\f")[0])
    options = _list_options(context)
    inherited = _list_options(context.find_root()) if context.parent else []
    yield table(("Option", "Description"), [_format_option(*each) for each in options if each not in inherited])
    if shared := [re.findall(r"--[\w-]+", each[0])[0] for each in options if each in inherited]:
        yield f"Also {codes(shared)}, as for {link(_path(context.find_root()))}."
    yield _index("Command", children)
    yield prose(command.epilog)
    for child in children:
        yield from _render_command(child)


def _path(context: click.Context) -> str:
    return f"{_path(context.parent)} {context.info_name}" if context.parent else str(context.info_name)


def _list_children(context: click.Context) -> Iterator[click.Context]:
    if isinstance(context.command, click.Group):
        for name in context.command.list_commands(context):
            command = context.command.get_command(context, name)
            if command is not None and not command.hidden:
                yield click.Context(command, context, name, **command.context_settings)


def _list_options(context: click.Context) -> list[tuple[str, str]]:
    """Returns usage and help of each option, and of each argument that has help."""
    records = ((each, each.get_help_record(context)) for each in context.command.params)
    return [record for each, record in records if record and (record[1] or isinstance(each, click.Option))]


def _format_option(usage: str, text: str) -> tuple[str, str]:
    """Moves a list of choices into the description, where it can wrap."""
    if choices := re.search(r"\[([^\[\]]+\|[^\[\]]+)\]$", usage):
        return code(
            f"{usage[: choices.start()]}CHOICE"
        ), f"{inline(text)} Choices: {codes(choices[1].split('|'))}."
    return code(usage), inline(text)


def _index(title: str, contexts: list[click.Context]) -> str:
    rows = [(link(_path(each)), inline(each.command.get_short_help_str(limit=200))) for each in contexts]
    return table((title, "Purpose"), rows)
