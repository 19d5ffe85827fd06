"""Reads and wraps key material for import, and keeps the wrapped form if the outcome is unknown.

Wrapping uses fresh randomness, so wrapping the material again would make a different request. The wrapped
form can be sent again and is not secret: only the cluster can unwrap it.
"""

import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

import click

from qkms import system
from qkms.cli.parameters import STREAM
from qkms.crypto.wrapping import Method, wrap
from qkms.errors import InvalidInput
from qkms_client.cli.files.data import refuse_terminal_input
from qkms_client.cli.files.output_files import Outputs
from qkms_client.cli.files.secrets import read_secret, read_secret_file
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNKNOWN, explanation
from qkms_client.cli.printing.output import warn
from qkms_client.errors import NotCommitted, OutcomeUnknown, PermissionDenied
from qkms_client.formats.key_material import Format, Kind, Material, check_algorithm, decode_material
from qkms_client.sync.client import Client
from qkms_client.types import KeyVersion


def read_material(source: str, format: Format | None, passphrase_file: str | None) -> Material:
    """Reads and decodes a key file. Raises click.UsageError, PrivateKeyInvalid."""
    encrypted = False

    def ask_passphrase() -> bytes:
        nonlocal encrypted
        encrypted = True
        return read_secret(passphrase_file, "Passphrase of the private key")

    content = read_secret_file(source, "key material")
    try:
        material = decode_material(content, format, ask_passphrase)
    except InvalidInput as error:
        raise click.UsageError(str(error)) from None
    if material.data == content and source == STREAM and sys.stdin.isatty():
        raise refuse_terminal_input()
    if passphrase_file is not None and not encrypted:
        warn("--passphrase-file is not used: the input is not an encrypted private key")
    return material


def check_material(client: Client, key: str, material: Material) -> None:
    """Raises click.UsageError if the material does not suit the key's algorithm, and warns if in doubt."""
    if material.kind is not Kind.BYTES:
        try:
            check_algorithm(material.kind, client.get_key(key).algorithm)
        except InvalidInput as error:
            raise click.UsageError(str(error)) from None
        except PermissionDenied:
            warn(
                f"the input holds {material.kind}; without permission to read {key}, its algorithm is not checked"
            )


def import_material(settings: Settings, client: Client, key: str, material: bytes, method: Method) -> KeyVersion:
    """Imports material as a staged version. If the outcome is unknown, shows how to retry it; exit code 5."""
    try:
        parameters = client.get_import_parameters(key, method)
    except OutcomeUnknown as error:
        raise NotCommitted(f"nothing was imported: the cluster returned no wrapping key: {error}") from error
    try:
        wrapped = wrap(method, parameters.public_key, material, parameters.name)
    except InvalidInput as error:
        raise click.UsageError(str(error)) from None
    request_id = str(uuid4())
    try:
        return client.import_wrapped(parameters, wrapped, request_id=request_id)
    except (OutcomeUnknown, KeyboardInterrupt) as error:
        unknown = (
            error if isinstance(error, OutcomeUnknown) else OutcomeUnknown("interrupted during ImportVersion")
        )
        unknown.request_id = None
        click.echo(explanation(unknown).partition("\n  what to do")[0], err=True)
        click.echo(
            f"  what to do: {_describe_retry(settings, key, parameters.name, wrapped, request_id)}", err=True
        )
        raise click.exceptions.Exit(UNKNOWN) from None


def _describe_retry(settings: Settings, key: str, parameters: str, wrapped: bytes, request_id: str) -> str:
    for folder in (Path(), Path(tempfile.gettempdir())):
        file = folder / f"import-{request_id}"
        with suppress(OSError, click.UsageError):
            with Outputs() as outputs:
                outputs.file(file).write(wrapped)
            words = ["qkms", "keys", "import", key, "--in", str(file), "--parameters", parameters]
            words += ["--request-id", request_id]
            if settings.profile is not None:
                words += ["--profile", str(settings.profile)]
            return f"run this command; it will not import twice:\n  {system.join_command(words)}"
    return f"look for a new version of grade IMPORTED in qkms keys versions {key}; if there is none, import again"
