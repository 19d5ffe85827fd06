"""`qkms sign`, `verify`, `mac`, `verify-mac`: signatures and MACs for files and pipes."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

import click

from qkms.cli.parameters import Name
from qkms_client.cli import options
from qkms_client.cli.commands.signing.messages import Message, read_pieces, shorten
from qkms_client.cli.files.data import read_data, text, write_result
from qkms_client.cli.files.output_files import Outputs
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNTRUSTED
from qkms_client.cli.printing.output import print_json
from qkms_client.consistency import Consistency
from qkms_client.flows.crypto.signing import HASHES, MAX_SALT_BYTES, PADDINGS
from qkms_client.types import Verification


def signature_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds the options that signing and verifying must agree on."""
    for option in (
        click.option(
            "--salt-length",
            type=click.IntRange(0, MAX_SALT_BYTES),
            metavar="BYTES",
            help="Salt of PSS. Default: signs with the length of the hash, verifies any.",
        ),
        click.option(
            "--padding",
            type=Name(list(PADDINGS), case_sensitive=False),
            help="RSA_2048, RSA_3072, RSA_4096: pkcs1v15 as in RS256. Default: pss.",
        ),
        click.option(
            "--hash-algorithm",
            type=Name(list(HASHES), case_sensitive=False),
            help="ECDSA, RSA_2048, RSA_3072, RSA_4096: hash to use instead of the algorithm's own.",
        ),
        click.option("--p1363", is_flag=True, help="ECDSA: signature as r || s (as in JWS) instead of DER."),
        click.option(
            "--signature-context",
            default="",
            metavar="TEXT",
            help="ML-DSA and SLH-DSA: context string of the signature, up to 255 bytes.",
        ),
        click.option(
            "--digested",
            is_flag=True,
            help="The input is a raw digest: SHA-256, SHA-384 for P-384, or SHA-512 for P-521. For ML-DSA, it is "
            "mu of FIPS 204, which includes the public key and is not a plain hash.",
        ),
    ):
        command = option(command)
    return command


expected_version = click.option(
    "--version",
    type=click.IntRange(1),
    help="Use this version or refuse. It must be the primary one, unless the key has --allow-older-versions.",
)


@click.command()
@click.argument("key")
@options.input_file
@options.output_file
@options.encoded
@expected_version
@signature_options
@options.consistency
@options.common
def sign(
    settings: Settings,
    key: str,
    source: str,
    target: str,
    encoded: bool,
    version: int | None,
    digested: bool,
    signature_context: str,
    p1363: bool,
    hash_algorithm: str | None,
    padding: str | None,
    salt_length: int | None,
    consistency: Consistency | None,
) -> None:
    """Sign a file or stdin.

    Signs with the key's primary version and shows its number on stderr: keep it, `qkms verify` needs it. The
    signature has the standard format of the algorithm, so any library can verify it with the key from
    `qkms public-key`.

    With ML-DSA, ECDSA and RSA, the input may have any size. Over 64 KiB, it is hashed on this machine, which needs
    the permission crypto.public_key too. Ed25519 and SLH-DSA take at most 64 KiB.

    \b
    Examples:
      qkms keys create releases --algorithm ML_DSA_65
      qkms sign releases --in app.tar --out app.sig
      qkms keys create images --algorithm ECDSA_P256_SHA256
      openssl dgst -sha256 -binary big.iso | qkms sign images --digested --base64
    """
    with Outputs() as outputs:
        out = outputs.open(target, encoded=encoded, may_be_text=settings.json)
        pieces = click.get_current_context().with_resource(read_pieces(source))
        start = Message(next(pieces), digested, signature_context.encode(), version)
        if digested and re.fullmatch(rb"[0-9A-Fa-f]{32,128}(\s.*)?", start.data, re.DOTALL):
            raise click.UsageError(
                "the digest looks like hexadecimal text, but --digested takes raw bytes; "
                "pass the file itself without --digested, or use `openssl dgst -binary`"
            )
        with settings.crypto_client() as client:
            fetch_public_key = partial(client.get_public_key, key, version=version, consistency=consistency)
            message = shorten(source, start, pieces, hash_algorithm, fetch_public_key)
            result = client.sign(
                key,
                message.data,
                version=message.version,
                digested=message.digested,
                context=message.context,
                p1363=p1363,
                hash_algorithm=hash_algorithm,
                padding=padding,
                salt_length=salt_length,
                consistency=consistency,
            )
            shown = {"signature": text(result.signature), "version": result.version, "grade": result.grade.name}
            write_result(out, result.signature, shown, as_json=settings.json)
    if not settings.json:
        click.echo(f"version {result.version}", err=True)


@click.command()
@click.argument("key")
@options.input_file
@click.option(
    "--signature", type=options.FileName(), required=True, metavar="FILE", help="File with the signature."
)
@click.option("--version", type=click.IntRange(1), required=True, help="The version that sign showed.")
@click.option("--base64", "encoded", is_flag=True, help="The signature is in base64.")
@signature_options
@options.consistency
@options.common
def verify(
    settings: Settings,
    key: str,
    source: str,
    signature: str,
    version: int,
    encoded: bool,
    digested: bool,
    signature_context: str,
    p1363: bool,
    hash_algorithm: str | None,
    padding: str | None,
    salt_length: int | None,
    consistency: Consistency | None,
) -> None:
    """Verify a signature.

    The exit code is 0 if the signature is valid, 6 if not. The input may be as large as for `qkms sign`.

    \b
    Example:
      qkms verify releases --in app.tar --signature app.sig --version 1
    """
    pieces = click.get_current_context().with_resource(read_pieces(source))
    start = Message(next(pieces), digested, signature_context.encode(), version)
    given = read_data(signature, encoded=encoded)
    with settings.crypto_client() as client:
        fetch_public_key = partial(client.get_public_key, key, version=version, consistency=consistency)
        message = shorten(source, start, pieces, hash_algorithm, fetch_public_key)
        result = client.verify(
            key,
            message.data,
            given,
            version=message.version,
            digested=message.digested,
            context=message.context,
            p1363=p1363,
            hash_algorithm=hash_algorithm,
            padding=padding,
            salt_length=salt_length,
            consistency=consistency,
        )
    _show(settings, result, "signature")


@click.command()
@click.argument("key")
@options.input_file
@options.output_file
@options.encoded
@expected_version
@options.consistency
@options.common
def mac(
    settings: Settings,
    key: str,
    source: str,
    target: str,
    encoded: bool,
    version: int | None,
    consistency: Consistency | None,
) -> None:
    """Compute the MAC of up to 64 KiB.

    For keys of HMAC_SHA256 and HMAC_SHA512. The version is shown on stderr: keep it for the verification.

    \b
    Examples:
      qkms keys create webhooks --algorithm HMAC_SHA256
      qkms mac webhooks --in body.json --out body.mac
    """
    with Outputs() as outputs:
        out = outputs.open(target, encoded=encoded, may_be_text=settings.json)
        data = read_data(source, encoded=False, field="data")
        with settings.crypto_client() as client:
            result = client.mac(key, data, version=version, consistency=consistency)
            shown = {"mac": text(result.mac), "version": result.version, "grade": result.grade.name}
            write_result(out, result.mac, shown, as_json=settings.json)
    if not settings.json:
        click.echo(f"version {result.version}", err=True)


@click.command("verify-mac")
@click.argument("key")
@options.input_file
@click.option(
    "--mac", "mac_file", type=options.FileName(), required=True, metavar="FILE", help="File with the MAC."
)
@click.option("--version", type=click.IntRange(1), required=True, help="The version that mac showed.")
@click.option("--base64", "encoded", is_flag=True, help="The MAC is in base64.")
@options.consistency
@options.common
def verify_mac(
    settings: Settings,
    key: str,
    source: str,
    mac_file: str,
    version: int,
    encoded: bool,
    consistency: Consistency | None,
) -> None:
    """Verify a MAC.

    The exit code is 0 if the MAC is valid, 6 if not.

    \b
    Example:
      qkms verify-mac webhooks --in body.json --mac body.mac --version 1
    """
    data = read_data(source, encoded=False, field="data")
    given = read_data(mac_file, encoded=encoded)
    with settings.crypto_client() as client:
        result = client.verify_mac(key, data, given, version=version, consistency=consistency)
    _show(settings, result, "MAC")


def _show(settings: Settings, result: Verification, what: str) -> None:
    if settings.json:
        print_json({"valid": result.valid, "version": result.version})
    else:
        click.echo(f"{what} {'valid' if result else 'NOT valid'}, version {result.version}")
    if not result:
        click.get_current_context().exit(UNTRUSTED)
