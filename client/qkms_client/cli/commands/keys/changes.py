"""`qkms keys rotate`, `disable`, `enable` and `update`, for one key or a selection."""

from contextlib import suppress
from typing import Any
from uuid import UUID

import click

from qkms_client.cli import options
from qkms_client.cli.asking.periods import confirm_period
from qkms_client.cli.asking.review import report_replay
from qkms_client.cli.commands.keys.gradual import rotate_gradually
from qkms_client.cli.commands.keys.many import Target, Task, change_selection, target_options
from qkms_client.cli.commands.keys.settings import arguments, review_settings, update_options
from qkms_client.cli.commands.keys.tables import show_changed_key, show_versions
from qkms_client.cli.commands.keys.usage import warn_about_callers
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, warn
from qkms_client.errors import QkmsError
from qkms_client.types import Key
from qkms_client.types.algorithms import SIGNATURES
from qkms_client.types.jwk import TOKEN_ALGORITHMS
from qkms_client.types.selection import KeyResult

_version = click.argument("version", type=click.IntRange(1), required=False)


@click.command()
@target_options()
@click.option(
    "--expected-primary-version",
    type=click.IntRange(0),  # the advice for retrying --gradual has 0, which matches any version there
    help="Refuse if a different version is primary. Default: the current one.",
)
@click.option(
    "--gradual",
    is_flag=True,
    help="Publish the next version now; the cluster activates it after the key's lead time. In a selection, the "
    "keys that do not sign rotate at once.",
)
@click.option("--immediately", is_flag=True, help="In an emergency: ignore the key's lead time.")
@options.request_id
@options.common
def rotate(
    settings: Settings,
    target: Target,
    expected_primary_version: int | None,
    gradual: bool,
    immediately: bool,
    request_id: UUID | None,
) -> None:
    """Create a new primary version; older ones still decrypt.

    A key with a lead time needs --gradual or --immediately, unless its primary version cannot sign. With the
    same --request-id, the command rotates each key only once, however often it runs within 24 hours.

    A selection lists its keys, and asks first. It goes on after a key has failed, and then exits with code 7.

    \b
    Examples:
      qkms keys rotate payments
      qkms keys rotate --prefix pay --dry-run
    """
    if gradual and immediately:
        raise click.UsageError("give --gradual or --immediately, not both")
    target.require_key(expected_primary_version=expected_primary_version)
    if target.selection is not None:
        change_selection(settings, target, request_id, _plan_rotations(gradual=gradual, immediately=immediately))
        return
    if gradual:
        rotate_gradually(settings, target.key, expected_primary_version, request_id)
        return
    with settings.client() as client:
        rotation = client.rotate_key(
            target.key,
            expected_primary_version=expected_primary_version,
            immediately=immediately,
            request_id=request_id,
        )
    if settings.json:
        print_json(rotation)
        return
    done = "was already rotated by this request" if rotation.replayed else "rotated"
    click.echo(
        f"{rotation.key.name} {done}: primary version {rotation.version.version}, grade {rotation.version.grade}"
    )
    if not immediately:
        _warn_about_verifiers(rotation.key)


def _plan_rotations(*, gradual: bool, immediately: bool) -> Task:
    def describe(result: KeyResult) -> str:
        if gradual and result.key.algorithm in SIGNATURES:
            return "has begun its rotation"
        return f"rotated: primary version {result.key.primary_version}, grade {result.key.primary_grade}"

    return Task(
        "rotates",
        lambda client, *given, **rest: client.rotate_keys(
            *given, gradual=gradual, immediately=immediately, **rest
        ),
        describe,
        lambda key: None if gradual or immediately else _warn_about_verifiers(key),
    )


def _warn_about_verifiers(key: Key) -> None:
    if key.algorithm in TOKEN_ALGORITHMS and not key.lead_time:
        warn(
            "verifiers reject the new version's signatures until they have its public key; to publish versions "
            f"first, run `qkms keys update {key.key_id} --lead-time 15m`, and rotate with --gradual"
        )


@click.command()
@target_options()
@_version
@options.request_id
@options.common
def disable(settings: Settings, target: Target, version: int | None, request_id: UUID | None) -> None:
    """Disable a version, a whole key, or a selection of keys.

    A selection works as for `rotate`.
    """
    if target.selection is not None:
        task = Task(
            "disables", lambda client, *given, **rest: client.disable_keys(*given, **rest), lambda _: "disabled"
        )
        change_selection(settings, target, request_id, task)
        return
    key = target.key
    with settings.client() as client:
        if version is None:
            show_changed_key(settings, client, client.disable_key(key, request_id=request_id))
            return
        show_versions(settings, [client.disable_version(key, version, request_id=request_id)], single=True)


@click.command()
@target_options()
@_version
@options.request_id
@options.common
def enable(settings: Settings, target: Target, version: int | None, request_id: UUID | None) -> None:
    """Enable a version, a whole key, or a selection of keys.

    A selection works as for `rotate`.
    """
    if target.selection is not None:
        task = Task(
            "enables", lambda client, *given, **rest: client.enable_keys(*given, **rest), lambda _: "enabled"
        )
        change_selection(settings, target, request_id, task)
        return
    key = target.key
    with settings.client() as client:
        if version is None:
            show_changed_key(settings, client, client.enable_key(key, request_id=request_id))
            return
        show_versions(settings, [client.enable_version(key, version, request_id=request_id)], single=True)
        with suppress(QkmsError):
            if version < client.get_key(key).min_decrypt_version:
                warn(f"to make it usable, also run qkms keys update {key} --min-decrypt-version {version}")


@click.command()
@target_options(has_label_and_yes=True)
@click.option("--etag", default="", help="Refuse if the key's current etag is a different one.")
@update_options
@options.request_id
@options.common
def update(settings: Settings, target: Target, etag: str, request_id: UUID | None, **given: Any) -> None:
    """Change the given settings of a key, or of a selection of keys.

    A value that relaxes a restriction, drops labels, or rotates a signing key at once is shown first, and needs a
    confirmation or --yes. A selection works as for `rotate`.

    \b
    Examples:
      qkms keys update payments --rotation-period 90d --deletion-protection
      qkms keys update payments --add-label owner=billing
      qkms keys update --with-label owner=billing --rotation-period 90d --yes
    """
    target.require_key(etag=etag)
    wanted = arguments(given)
    confirm_period(given["rotation_period"], yes=target.yes or target.dry_run)
    try:
        if target.selection is None:
            _update_one(settings, target, etag, wanted, request_id)
        else:
            change_selection(settings, target, request_id, _plan_updates(wanted))
    except ValueError as error:
        raise click.UsageError(str(error)) from error


def _update_one(
    settings: Settings, target: Target, etag: str, wanted: dict[str, Any], request_id: UUID | None
) -> None:
    key = target.key
    with settings.client() as client:
        review_settings(client.get_key, key, wanted, yes=target.yes)
        if least := wanted.get("min_decrypt_version"):
            with suppress(QkmsError):  # the update reports it
                before = client.get_key(key)
                if (first := before.min_decrypt_version or 1) < least <= before.primary_version:
                    warn_about_callers(client, key, least - 1, first=first)
        changed = client.update_key(key, etag=etag, request_id=request_id, **wanted)
        show_changed_key(settings, client, changed)
    report_replay(changed.name, changed.replayed)


def _plan_updates(wanted: dict[str, Any]) -> Task:
    if not wanted:
        raise click.UsageError("nothing to update: give at least one setting")
    if wanted.get("min_decrypt_version"):
        warn("the callers of lower versions are not checked for a selection; `qkms keys usage` shows them")
    return Task(
        "updates",
        lambda client, *given, **rest: client.update_keys(*given, **rest, **wanted),
        lambda _: "updated",
        lambda key: review_settings(lambda _: key, key.key_id, wanted, yes=True),
    )


CHANGES = (rotate, disable, enable, update)
