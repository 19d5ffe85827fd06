"""`qkms login`: tries a login, and writes its certificate for programs without the SDK."""

import itertools
import json
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import click

from qkms.cli.parameters import DiskPath
from qkms.fs.atomic import replace_durably
from qkms.fs.secret_folders import create_secret_folder
from qkms_client.cli import options
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, print_lines, print_record, warn
from qkms_client.errors import LoginRefused, QkmsError
from qkms_client.flows.access.logins import require_login
from qkms_client.profile.login import Login, LoginResult
from qkms_client.sync.client import Client
from qkms_client.transport.calls.call import fetch_endpoints
from qkms_client.transport.identity.login_attempt import Identity
from qkms_client.transport.identity.tokens import read_claims, read_token

CHECK_S = 1.0
ASK_EVERY = 30
"""Checks between two calls, which show whether the certificate has been revoked."""


@click.command()
@click.option("--claims", is_flag=True, help="Show the claims of the token, and do not log in.")
@click.option(
    "--out",
    "folder",
    type=DiskPath(file_okay=False),
    help="Folder for ca.pem, and for client.pem with the certificate and its private key.",
)
@click.option("--keep-fresh", is_flag=True, help="With --out: run until stopped, and replace the files in time.")
@options.common
def login(settings: Settings, claims: bool, folder: Path | None, keep_fresh: bool) -> None:
    """Log in with a platform's token, and show the principal.

    Needs a profile with [login], or $QKMS_LOGIN, $QKMS_CA and $QKMS_TOKEN_FILE or $QKMS_TOKEN. Every other command
    then logs in by itself. Nothing is stored, unless you ask for files for a program without the SDK.

    \b
    Examples:
      qkms login
      qkms login --claims
      qkms login --out /run/qkms --keep-fresh
    """
    if keep_fresh and folder is None:
        raise click.UsageError("--keep-fresh needs --out FOLDER")
    if claims and folder is not None:
        raise click.UsageError("--claims does not log in, so it cannot write --out")
    profile = settings.load_profile()
    if claims and profile.login is not None:
        found = read_claims(read_token(profile.login))
        print_json(found) if settings.json else print_lines(*_format_claims(found))
        return
    with Client(profile) as client:
        try:
            identity = client._run(require_login(client._shared, None))
        except LoginRefused:
            _report_claims(profile.login)
            raise
        if folder is not None:
            _write(folder, identity)
        _show(settings, identity.result)
        if folder is not None and keep_fresh:
            _keep_fresh(settings, client, folder, identity)


def _keep_fresh(settings: Settings, client: Client, folder: Path, written: Identity) -> None:
    """Outlasts failed logins: the token or the issuer may be repaired."""
    reported = ""
    for count in itertools.count(1):
        time.sleep(CHECK_S)
        try:
            if count % ASK_EVERY == 0:
                with suppress(QkmsError):  # any call: if the certificate is refused, the client logs in again
                    client._run(fetch_endpoints(client._shared, None))
            identity = client._run(require_login(client._shared, None))
            reported = ""
        except QkmsError as error:
            if error.reason != reported:
                warn(f"{folder / 'client.pem'} cannot be replaced yet: {error}")
            reported = error.reason
            continue
        if identity is not written:
            _write(folder, written := identity)
            _show(settings, identity.result)


def _write(folder: Path, identity: Identity) -> None:
    """Certificate and key share a file, so that no reader gets one without the other."""
    ca, certificate, private_key = identity.profile.read_tls()
    try:
        create_secret_folder(folder, exist_ok=True)
        replace_durably(folder / "ca.pem", ca, 0o644)
        replace_durably(folder / "client.pem", certificate + private_key, 0o600)
    except OSError as error:
        raise click.UsageError(f"--out: {error.filename}: {error.strerror}") from None


def _show(settings: Settings, result: LoginResult) -> None:
    if settings.json:
        print_json(result)
        return
    fields = {
        "principal": result.principal,
        "issuer": result.issuer_id,
        "expires": f"{result.expire_time:%Y-%m-%d %H:%M:%S} UTC",
        "endpoints": ", ".join(f"{node}={address}" for node, address in result.endpoints.items()),
    }
    print_record(fields, as_json=False)


def _report_claims(settings: Login | None) -> None:
    with suppress(QkmsError):
        if settings is not None and (found := read_claims(read_token(settings))):
            print_lines("The token's claims, unverified:", *_format_claims(found, "  "), err=True)


def _format_claims(claims: dict[str, object], indent: str = "", pointer: str = "") -> Iterator[str]:
    """Names each claim as an issuer's settings do: a nested one by its JSON Pointer."""
    for name, value in claims.items():
        path = f"{pointer}/{name.replace('~', '~0').replace('/', '~1')}"
        if isinstance(value, dict) and value and path.count("/") < 8:
            yield from _format_claims(value, indent, path)
            continue
        note = ""
        if not pointer and name in ("exp", "nbf", "iat") and isinstance(value, int) and 0 <= value < 2**35:
            note = f" ({datetime.fromtimestamp(value, UTC):%Y-%m-%d %H:%M:%S} UTC)"
        yield f"{indent}{path if pointer or name.startswith('/') else name}: {json.dumps(value)}{note}"
