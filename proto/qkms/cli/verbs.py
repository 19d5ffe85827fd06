"""Accepts the verb that people guess, such as `keys show` for `keys get`, without listing it in --help."""

import click

from qkms.cli.listing import ListingGroup

_MEANINGS = {
    "show": ("get", "list", "members", "query"),
    "get": ("show", "list", "members", "query"),
    "list": ("members", "query", "show"),
    "members": ("list",),
}
"""The commands that each verb may stand for, the closest first. All of them only read, so a guess does no harm."""


class VerbGroup(ListingGroup):
    """A group of commands in which `show`, `get` and `list` lead to the closest command that exists."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments."""
        return super().parse_args(ctx, self.replace_guess(ctx, args))

    def replace_guess(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Returns the words after the group's name, with the real command in place of a guessed one.

        A group that shows its subject by itself needs no command, so `links list` becomes `links`.
        """
        try:
            _, rest, _ = self.make_parser(ctx).parse_args(list(args))
        except click.UsageError:
            return args  # the group itself reports the mistake
        if not rest or rest[0] in self.commands or rest[0] not in _MEANINGS:
            return args
        closest = [name for name in _MEANINGS[rest[0]] if name in self.commands][:1]
        if not closest and not self.invoke_without_command:
            return args
        return [*args[: -len(rest)], *closest, *rest[1:]]
