"""`qkms public-key` and `qkms jwks`: export public keys for use outside the cluster."""

import json
from collections.abc import Callable

import click

from qkms.cli.parameters import STREAM
from qkms_client.cli import options
from qkms_client.cli.files.data import text, write_result
from qkms_client.cli.files.output_files import Outputs
from qkms_client.cli.options import Settings
from qkms_client.consistency import Consistency
from qkms_client.types import PublicKeyFormat

_algorithm = click.option(
    "--algorithm",
    metavar="ALG",
    help="The alg of the JWK, as in your tokens. Default: RS256 for RSA_2048 and the like.",
)


@click.command("public-key")
@click.argument("key")
@click.option("--version", type=click.IntRange(1), help="Version to export. Default: the primary one.")
@click.option(
    "--raw", is_flag=True, help="Binary: SubjectPublicKeyInfo in DER; for X25519MLKEM768, both keys concatenated."
)
@click.option("--jwk", is_flag=True, help="Print a JSON Web Key. Its kid identifies this version in tokens.")
@_algorithm
@options.output_file
@options.consistency
@options.common
def public_key(
    settings: Settings,
    key: str,
    version: int | None,
    raw: bool,
    jwk: bool,
    algorithm: str | None,
    target: str,
    consistency: Consistency | None,
) -> None:
    """Export the public key of a key pair, in PEM.

    Use it to verify, encrypt or encapsulate without the cluster. Without --version, the version is shown on
    stderr: decrypt and decapsulate need it.

    \b
    Example:
      qkms public-key releases --version 1 --out releases-1.pem
    """
    if raw and jwk:
        raise click.UsageError("give --raw or --jwk, not both")
    if algorithm is not None and not jwk:
        raise click.UsageError("--algorithm sets the alg of a JWK; add --jwk")
    with Outputs() as outputs, settings.crypto_client() as client:
        out = outputs.open(target, may_be_text=not raw or settings.json)
        found = client.get_public_key(key, version=version, consistency=consistency)
        if jwk:
            out.write(_json(lambda: found.jwk(algorithm)))
            return
        has_pem = found.format is PublicKeyFormat.SPKI_DER
        if not raw and not has_pem and (target != STREAM or not settings.json):
            raise click.UsageError(f"a key of {found.algorithm} has no PEM form; add --raw, or --json")
        shown = {"public_key": text(found.public_key), "format": found.format.name, "algorithm": found.algorithm}
        numbers = {"version": found.version, "grade": found.grade.name}
        data = found.public_key if raw or not has_pem else found.pem().encode()
        write_result(out, data, {**shown, **numbers}, as_json=settings.json)
    if version is None and not settings.json:
        click.echo(f"version {found.version}", err=True)


@click.command()
@click.argument("keys", metavar="KEY...", nargs=-1, required=True)
@_algorithm
@options.output_file
@options.consistency
@options.common
def jwks(
    settings: Settings, keys: tuple[str, ...], algorithm: str | None, target: str, consistency: Consistency | None
) -> None:
    """Export public keys as a JSON Web Key Set to publish.

    The set has every version that may still verify, and the next one once it is validated, with a kid such as
    tokens/3 for version 3 of the key tokens. Publish it more often than the key's --lead-time, so that verifiers
    know a version before it signs.

    \b
    Example:
      qkms keys create tokens --algorithm ECDSA_P256_SHA256 --lead-time 15m
      qkms jwks tokens --out jwks.json
    """
    with Outputs() as outputs, settings.crypto_client() as client:
        out = outputs.open(target, may_be_text=True)
        out.write(_json(lambda: client.get_jwks(keys, algorithm=algorithm, consistency=consistency)))


def _json(made: Callable[[], object]) -> bytes:
    try:
        return json.dumps(made(), indent=2).encode() + b"\n"
    except ValueError as error:
        raise click.UsageError(str(error)) from None
