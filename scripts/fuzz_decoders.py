"""Fuzzes the table of decoders with atheris, guided by code coverage. Run by `make fuzz`.

An input is the number of a row (2 bytes, big-endian) followed by the data for that row. The fuzzer starts from the
samples and runs until the time is over, or until an input is neither accepted nor refused with one of the row's
errors. Then it prints the row and saves the input as `crash-*`. Pass such a file as an argument to reproduce the
crash, and add its data to the row's regressions together with the fix.
"""

import sys
import tempfile
import warnings
from pathlib import Path

import atheris
import click

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "tests" / "support"))
warnings.simplefilter("ignore")  # the library warns about certificates that it accepts

with atheris.instrument_imports(include=["qkms", "qkms_node", "qkms_client", "qkms_qkd", "qkms_chaos"]):
    from decoders import DECODERS


@click.command(help=__doc__)
@click.argument("inputs", nargs=-1, type=click.Path(exists=True))
@click.option("--seconds", default=300, show_default=True, help="How long to fuzz, unless INPUTS are given.")
def main(inputs: tuple[str, ...], seconds: int) -> None:
    """Runs until an input fails or the time is over."""
    with tempfile.TemporaryDirectory(prefix="qkms-corpus-") as corpus:
        for number, decoder in enumerate(DECODERS):
            for index, sample in enumerate((decoder.sample, *decoder.regressions)):
                (Path(corpus) / f"{number}-{index}").write_bytes(number.to_bytes(2, "big") + sample)
        chosen = inputs or [corpus, f"-max_total_time={seconds}"]
        limits = ["-max_len=200000", "-timeout=20", "-rss_limit_mb=2048", "-print_final_stats=1"]
        atheris.Setup([sys.argv[0], *chosen, *limits], one)
        atheris.Fuzz()


def one(data: bytes) -> None:
    """Runs one input through its row."""
    decoder = DECODERS[int.from_bytes(data[:2], "big") % len(DECODERS)]
    try:
        decoder.decode(data[2:])
    except decoder.refusals as refusal:
        if not str(refusal):
            raise AssertionError(f"{decoder.name}: refused without a message") from refusal
    except Exception:
        print(f"row: {decoder.name}", file=sys.stderr)
        raise


if __name__ == "__main__":
    main()
