"""Finds and reads the files of tests/vectors."""

import json
from pathlib import Path
from typing import Any

Case = dict[str, Any]


def cases(name: str) -> list[Case]:
    path = Path(__file__).parents[2] / "vectors" / name
    found: list[Case] = json.loads(path.read_text())["cases"]
    return found


RECORDED = sorted((Path(__file__).parents[2] / "vectors").glob("ledger-*.json.xz"))
