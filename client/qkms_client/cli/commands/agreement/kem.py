"""`qkms encapsulate`, `decapsulate`: shared secrets with post-quantum keys."""

import click

from qkms_client.cli import options
from qkms_client.cli.files.data import keep_secret_off_stderr, read_data, text, write_result, write_results
from qkms_client.cli.files.output_files import Outputs
from qkms_client.cli.options import Settings
from qkms_client.consistency import Consistency


@click.command()
@click.argument("key")
@click.option(
    "--secret-out",
    type=options.FileName(),
    help="New file (mode 0600) for the secret in clear, instead of printing it.",
)
@click.option(
    "--ciphertext-out", type=options.FileName(), help="New file for the ciphertext, instead of printing it."
)
@options.consistency
@options.common
def encapsulate(
    settings: Settings,
    key: str,
    secret_out: str | None,
    ciphertext_out: str | None,
    consistency: Consistency | None,
) -> None:
    """Generate a shared secret and its KEM ciphertext.

    For keys of ML_KEM_768, ML_KEM_1024 and X25519MLKEM768. Prints the secret (32 bytes) and the ciphertext
    in base64. `qkms decapsulate` recovers the secret from the ciphertext; keep the version, it needs that too.

    \b
    Examples:
      qkms keys create inbox --algorithm X25519MLKEM768
      qkms encapsulate inbox --secret-out s --ciphertext-out s.kem
    """
    keep_secret_off_stderr(ciphertext_out, secret_out, "--secret-out")
    with Outputs() as outputs, settings.crypto_client() as client:
        files = outputs.named(shared_secret=secret_out, ciphertext=ciphertext_out)
        made = client.encapsulate(key, consistency=consistency)
        shown: dict[str, str | int] = {"version": made.version, "grade": made.grade.name}
        results = {"shared_secret": made.shared_secret, "ciphertext": made.ciphertext}
        write_results(files, results, shown, as_json=settings.json)


@click.command()
@click.argument("key")
@options.input_file
@options.output_file
@options.encoded
@click.option("--version", type=click.IntRange(1), required=True, help="The version that encapsulate showed.")
@options.consistency
@options.common
def decapsulate(
    settings: Settings,
    key: str,
    source: str,
    target: str,
    encoded: bool,
    version: int,
    consistency: Consistency | None,
) -> None:
    """Recover the shared secret from a KEM ciphertext.

    --base64 applies to both. A ciphertext that was altered, or made for another key, gives a different
    secret and no error; data encrypted with the original secret then fails to decrypt.

    \b
    Example:
      qkms decapsulate inbox --in s.kem --version 1 --out s.dec
    """
    with Outputs() as outputs:
        out = outputs.open(target, encoded=encoded, may_be_text=settings.json)
        ciphertext = read_data(source, encoded=encoded)
        with settings.crypto_client() as client:
            result = client.decapsulate(key, ciphertext, version=version, consistency=consistency)
            shown = {"shared_secret": text(result.shared_secret), "version": result.version}
            write_result(out, result.shared_secret, shown, as_json=settings.json)
