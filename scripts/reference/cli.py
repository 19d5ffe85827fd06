"""commands/: the commands and options of all programs, from their click groups.

`qkms` has a page for each task of its --help, and every other program has one page.
"""

import re
from collections.abc import Callable, Iterator
from functools import partial
from importlib import import_module

import click
from scripts.reference.markdown import code, codes, fence, inline, link, prose, table

from qkms_client.cli.main import main as qkms
from qkms_client.cli.tasks import TASKS, Task

OTHER_PROGRAMS = {
    "qkms-agent": "qkms_client.agent.main",
    "qkms-node": "qkms_node.cli.main",
    "qkms-kme": "qkms_qkd.kme.__main__",
    "qkms-chaos": "qkms_chaos.__main__",
}
INTRODUCTION = """\
Every command prints the same text with `--help`. The [guide](../../develop/command-line.md) shows how to use
`qkms` in scripts, and [Errors](../errors.md) explains its exit codes."""
PLUGIN = """\
`age-plugin-qkms [--post-quantum] KEY` prints the recipient for `age -r`
([files](../../develop/files.md#with-age))."""


def list_pages() -> dict[str, Callable[[], Iterator[str]]]:
    """Returns the function that yields the blocks of each page, by the page's name."""
    root = click.Context(qkms, info_name="qkms")
    others = [click.Context(import_module(module).main, info_name=name) for name, module in OTHER_PROGRAMS.items()]
    return {
        "commands/README": partial(_render_overview, root, others),
        **{f"commands/{task.folder}": partial(_render_task, root, task) for task in TASKS},
        **{f"commands/{other.info_name}": partial(_render_command, other, 1) for other in others},
    }


def _render_overview(root: click.Context, others: list[click.Context]) -> Iterator[str]:
    yield from ("# Command-line reference", INTRODUCTION)
    rows = [
        (
            f"[{task.title}]({task.folder}.md)",
            ", ".join(link(f"qkms {name}", f"{task.folder}.md") for name in task.commands),
        )
        for task in TASKS
    ]
    yield table(("Task", "Commands"), rows)
    rows = [(f"[{code(each.info_name)}]({each.info_name}.md)", _summarize(each)) for each in others]
    yield from (table(("Other program", "Purpose"), rows), PLUGIN)
    yield from _describe(root, 2)
    yield prose(root.command.epilog)


def _render_task(root: click.Context, task: Task) -> Iterator[str]:
    commands = {child.info_name: child for child in _list_children(root)}
    children = [commands[name] for name in task.commands]
    yield f"# {task.title}"
    yield _index(children) if len(children) > 1 else ""
    for child in children:
        yield from _render_command(child, 2)


def _render_command(context: click.Context, level: int) -> Iterator[str]:
    children = list(_list_children(context))
    yield from _describe(context, level)
    yield _index(children)
    yield prose(context.command.epilog)
    for child in children:
        yield from _render_command(child, level + 1)


def _describe(context: click.Context, level: int) -> Iterator[str]:
    """Yields the heading, usage, help and options of a command."""
    command = context.command
    root = context.find_root()
    yield f"{'#' * level} {_path(context)}"
    yield fence(" ".join([_path(context), *command.collect_usage_pieces(context)]))
    yield prose((command.help or "").partition("\f")[0])
    options = _list_options(context)
    inherited = _list_options(root) if context.parent else []
    yield table(("Option", "Description"), [_format_option(*each) for each in options if each not in inherited])
    if shared := [re.findall(r"--[\w-]+", each[0])[0] for each in options if each in inherited]:
        yield f"Also {codes(shared)}, as for {link(_path(root), 'README.md' if root.command is qkms else '')}."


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


def _index(contexts: list[click.Context]) -> str:
    return table(("Command", "Purpose"), [(link(_path(each)), _summarize(each)) for each in contexts])


def _summarize(context: click.Context) -> str:
    return inline(context.command.get_short_help_str(limit=200))
