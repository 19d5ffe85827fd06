"""Lists a group's commands in --help with their whole summaries, where click would cut them off."""

import sys

import click


class ListingGroup(click.Group):
    """A group whose --help wraps a summary that is longer than the line."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Writes the list of commands."""
        commands = ((name, self.get_command(ctx, name)) for name in self.list_commands(ctx))
        rows = [
            (name, each.get_short_help_str(sys.maxsize)) for name, each in commands if each and not each.hidden
        ]
        with formatter.section("Commands"):
            formatter.write_dl(rows)
