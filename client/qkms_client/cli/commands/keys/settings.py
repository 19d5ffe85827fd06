"""The settings of a key as options of `qkms keys create` and `qkms keys update`, each defined once."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import click

from qkms.cli.parameters import Duration
from qkms_client.cli import options
from qkms_client.cli.asking.review import Risk, review
from qkms_client.cli.pairs import LabelName, literal_option, pairs
from qkms_client.cli.printing.output import warn
from qkms_client.descriptions.key_updates import is_due_at_once, list_dropped_labels, surprises_verifiers
from qkms_client.types import Key
from qkms_client.types.enums import GRADES
from qkms_client.widening.limits import KEY_RESTRICTIONS, compare_key

Option = Callable[[Any], Any]

_LABELS = Risk("This drops labels", "may lose labels")
_SIGNATURES = Risk("This may interrupt the verification of signatures", "may rotate at once")


@dataclass(frozen=True)
class Setting:
    """`name`: the SDK's argument, and the option's. `create`, `update`: the option there; None: there is none.

    `value` converts what the option gives; None leaves the setting out.
    """

    name: str
    create: Option | None
    update: Option | None
    value: Callable[[Any], object] = lambda given: given


def create_options[F: Callable[..., Any]](command: F) -> F:
    """Adds the settings that a new key can have."""
    return _with([setting.create for setting in SETTINGS], command)


def update_options[F: Callable[..., Any]](command: F) -> F:
    """Adds the settings that can change, and options that empty a list."""
    return _with([*(setting.update for setting in SETTINGS), *_CLEARS.values()], command)


def arguments(given: Mapping[str, Any]) -> dict[str, Any]:
    """The SDK's arguments for the options that were given. Raises click.UsageError."""
    values = {setting.name: setting.value(given[setting.name]) for setting in SETTINGS if setting.name in given}
    for name in _CLEARS:
        if given.get(f"clear_{name}"):
            if values[name]:
                option = (
                    "--label, which replaces all labels," if name == "labels" else f"--{name.replace('_', '-')}"
                )
                raise click.UsageError(f"give {option} or --clear-{name.replace('_', '-')}, not both")
            values[name] = {} if name == "labels" else ()
    return {name: value for name, value in values.items() if value is not None}


def review_settings(read: Callable[[str], Key], key: str, wanted: Mapping[str, Any], *, yes: bool) -> None:
    """Shows what an update with these `arguments` relaxes, drops or sets off. Raises click.UsageError."""
    name = f"keys/{key.removeprefix('keys/')}"
    if "labels" in wanted and wanted.keys() & {"add_labels", "remove_labels"}:
        raise click.UsageError("give --add-label and --remove-label without --label or --clear-labels")
    if wanted.keys() & KEY_RESTRICTIONS:
        hint = (
            "--required-context replaces all names; repeat those to keep" if wanted.get("required_context") else ""
        )
        review(name, lambda: read(key), lambda old: compare_key(old, wanted), hint, yes=yes)
    if "labels" in wanted:
        review(
            name,
            lambda: read(key),
            lambda old: (f"loses the label {each}" for each in list_dropped_labels(old, wanted["labels"])),
            "to keep the other labels, use --add-label and --remove-label",
            yes=yes,
            risk=_LABELS,
        )
    if wanted.get("rotation_period"):
        _review_period(name, lambda: read(key), wanted, yes=yes)


def _review_period(name: str, read: Callable[[], Key], wanted: Mapping[str, Any], *, yes: bool) -> None:
    """An early rotation does harm only if verifiers must know the new public key, so others just get a warning."""

    def compare(old: Key) -> Iterator[str]:
        if not is_due_at_once(old, wanted["rotation_period"], datetime.now(UTC)):
            return
        cause = "because its primary version is older than the new period"
        if surprises_verifiers(old, wanted.get("lead_time")):
            yield f"rotates at once, {cause}, and verifiers reject its signatures until they have the new key"
        else:
            warn(f"{name} begins its next rotation at once, {cause}")

    hint = "to publish each version before it signs, add --lead-time 15m"
    review(name, read, compare, hint, yes=yes, risk=_SIGNATURES)


def _with[F: Callable[..., Any]](added: list[Option | None], command: F) -> F:
    for option in reversed(added):
        command = command if option is None else option(command)
    return command


def _flag(name: str, help_: str) -> Setting:
    option = name.replace("_", "-")
    return Setting(
        name,
        click.option(f"--{option}", is_flag=True, help=help_),
        click.option(f"--{option}/--no-{option}", default=None, help=help_),
    )


def _label(help_: str) -> Option:
    option = click.option("--label", "labels", multiple=True, metavar="NAME=VALUE", help=help_)
    return lambda command: option(literal_option(command))


def _staleness(help_: str) -> Option:
    return click.option("--max-staleness", type=Duration(0, options.MAX_UINT32), help=help_)


def _to_timedelta(seconds: float | None) -> timedelta | None:
    return None if seconds is None else timedelta(seconds=seconds)


def _oldest(use: str) -> Setting:
    text = f"Oldest version that may {use}. 0: no limit."
    name = f"min_{use}_version"
    return Setting(name, None, click.option(f"--min-{use}-version", type=click.IntRange(0), help=text))


_STALENESS_HELP = "How long a node without a quorum may keep using the key. 0: every use needs a quorum."

_lead_time = click.option(
    "--lead-time",
    type=Duration(0, options.MAX_UINT32),
    help="Keys that sign: publish the next version for this long before it becomes primary, such as 15m. 0: none.",
)

SETTINGS = (
    Setting(
        "labels",
        _label("Label of the key; may be repeated."),
        _label("Replace all labels of KEY; may be repeated. To select keys, use --with-label."),
        lambda given: pairs(given, "--label") or None,
    ),
    Setting(
        "add_labels",
        None,
        click.option(
            "--add-label",
            "add_labels",
            multiple=True,
            metavar="NAME=VALUE",
            help="Set this label, and keep the others; may be repeated.",
        ),
        lambda given: pairs(given, "--add-label") or None,
    ),
    Setting(
        "remove_labels",
        None,
        click.option(
            "--remove-label",
            "remove_labels",
            multiple=True,
            type=LabelName(),
            help="Remove this label, and keep the others; may be repeated.",
        ),
        lambda names: names or None,
    ),
    Setting(
        "required_grade",
        options.required_grade,
        options.required_grade,
        lambda name: GRADES[name] if name else None,
    ),
    _flag("prefer_qkd", "If a version is created while the root lacks QKD, rotate the key once QKD is back."),
    _flag("refuse_relays", "Refuse a root seeded with relayed QKD keys."),
    Setting("max_qber", options.max_qber, options.max_qber),
    Setting("required_context", options.required_context, options.required_context, lambda names: names or None),
    Setting(
        "max_staleness",
        _staleness(_STALENESS_HELP),
        _staleness(_STALENESS_HELP),
        _to_timedelta,
    ),
    Setting(
        "rotation_period",
        options.rotation_period,
        partial(
            options.rotation_period,
            accepted="a selection, dropped labels, a relaxed restriction, or a risky --rotation-period",
        ),
        _to_timedelta,
    ),
    Setting("lead_time", _lead_time, _lead_time, _to_timedelta),
    _oldest("decrypt"),
    _oldest("encrypt"),
    Setting(
        "exportable",
        click.option(
            "--exportable", is_flag=True, help="Allow export of the key material. Cannot be changed later."
        ),
        None,
    ),
    _flag("deletion_protection", "Refuse to destroy the key's versions."),
    _flag("allow_leases", "Let services lease the key, to encrypt and decrypt locally."),
    _flag("allow_older_versions", "Let a superseded version sign and compute MACs if a call names it."),
    _flag("allow_compromised_decrypt", "Let compromised versions still decrypt."),
    Setting(
        "creator",
        None,
        click.option(
            "--creator", metavar="PRINCIPAL", help="Owner for rules with --own-keys. Also needs policies.update."
        ),
    ),
)

_CLEARS = {
    "labels": click.option("--clear-labels", is_flag=True, help="Remove all labels."),
    "required_context": click.option(
        "--clear-required-context", is_flag=True, help="Require no names in the context."
    ),
}
