"""Parses the `name=value` options of contexts and labels."""

from typing import Any

import click

from qkms_client.cli.printing.output import warn
from qkms_client.descriptions.pairs import describe_doubt

_LITERAL = f"{__name__}.literal"

literal_option = click.option(
    "--literal",
    is_flag=True,
    expose_value=False,
    callback=lambda ctx, _, value: ctx.meta.update({_LITERAL: value}),
    help="Take each NAME=VALUE as one pair, even if it looks like several, or has white space at an end.",
)


class LabelName(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.4
    """The name of one label. A pair or a list would silently match no label."""

    name = "name"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Returns the name. Raises click.BadParameter."""
        if not value or "=" in value or "," in value:
            self.fail(
                f"{value!r} is not the name of one label; leave out the value, or repeat the option", param, ctx
            )
        return str(value)


def pairs(values: tuple[str, ...], option: str, *, is_existing: bool = False) -> dict[str, str]:
    """Returns the mapping. Raises click.UsageError, also for an ambiguous pair without --literal.

    `is_existing`: the pairs must equal those of a ciphertext, so a mistake fails, and gets only a warning.
    """
    mapping: dict[str, str] = {}
    for value in values:
        name, equals, content = value.partition("=")
        if not equals or not name:
            raise click.UsageError(f"{option} {value!r} must be name=value")
        if name in mapping:
            raise click.UsageError(f"{option} {name} is given twice")
        doubt = describe_doubt(option, name, content, f"repeat {option}")
        if doubt and not click.get_current_context().meta[_LITERAL]:
            if not is_existing:
                raise click.UsageError(f"{doubt}. If you mean that value, add --literal")
            warn(doubt)
        mapping[name] = content
    return mapping
