"""Checks the protocol models with ProVerif. docs/internals/protocol-models.md says how to install it.

A comment before each query marks what ProVerif must do:

    HOLDS    prove the query
    FAILS    find an attack, which is a known limit
    REACHED  find an honest run, which shows that the model is not stuck

Each name in the brackets after a mark is a switch that must reverse the result. For example,
`HOLDS [no_commitment]` also requires an attack on nodes that skip the root's commitment.

Usage: python scripts/check_protocol_models.py [MODEL.pv ...]
"""

import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

MODELS = Path(__file__).parents[1] / "docs/internals/protocol-models"
CLAIM = re.compile(
    r"\(\* (?P<mark>HOLDS|FAILS|REACHED) \[(?P<switches>[\w ]*)\]\s+(?P<text>.*?) \*\)\s*query [^.]*\.", re.DOTALL
)
TIMEOUT_S = 600


def prove(model: str, claim: re.Match[str], switch: str) -> str:
    """Returns ProVerif's verdict on one claim, with only this switch on. "is false" stands for a trace."""
    names = sorted({name for each in CLAIM.finditer(model) for name in each["switches"].split()})
    switches = "".join(f"letfun {name} = {str(name == switch).lower()}. " for name in names)
    with tempfile.NamedTemporaryFile("w", suffix=".pv") as file:
        file.write(switches + CLAIM.sub(lambda each: each[0] if each[0] == claim[0] else "", model))
        file.flush()
        command = ["proverif", "-lib", str(MODELS / "primitives.pvl"), file.name]
        output = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False).stdout
    verdict = re.search(r"^RESULT .* (is true|is false|cannot be proved)\.$", output, re.MULTILINE)
    return verdict[1] if verdict else output[-400:]


def check(path: Path) -> Iterator[bool]:
    """Prints and yields whether each claim has its marked result, and whether each switch reverses that."""
    model = path.read_text()
    claims = list(CLAIM.finditer(model))
    if len(claims) != len(re.findall("^query", model, re.MULTILINE)):
        sys.exit(f"{path}: a query has no mark; put HOLDS, FAILS or REACHED before it")
    for claim in claims:
        for switch in ("", *claim["switches"].split()):
            expected = "is true" if (claim["mark"] == "HOLDS") != bool(switch) else "is false"
            verdict = prove(model, claim, switch)
            what = f"    reversed by {switch}" if switch else f"{claim['mark']}: {claim['text']}"
            print("ok" if verdict == expected else f"WRONG ({verdict})", path.stem, what, flush=True)
            yield verdict == expected


def main() -> None:
    """Checks the models on the command line, or else all."""
    if shutil.which("proverif") is None:
        sys.exit("proverif is not in PATH; get ProVerif 2.05 from Inria (docs/internals/protocol-models.md)")
    paths = [*map(Path, sys.argv[1:])] or sorted(MODELS.glob("*.pv"))
    results = [result for path in paths for result in check(path)]
    print(f"{sum(results)} passed, {results.count(False)} failed")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
