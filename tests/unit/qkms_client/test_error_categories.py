"""Each error has a category, and docs/develop/sdk.md explains every category."""

import re
from pathlib import Path

from qkms_client import errors as e

PAGE = Path(__file__).parents[3] / "docs/develop/sdk.md"
ROW = re.compile(r"^\| `([A-Z_]+)` \| (\d{3}) \| [^|]+ \| [^|]+ \|$", re.MULTILINE)


def test_the_documented_table_matches_the_categories() -> None:
    rows = {name: int(status) for name, status in ROW.findall(PAGE.read_text())}
    assert rows == {category.name: category.value for category in e.Category}


def test_an_error_knows_its_http_status() -> None:
    assert e.NoQuorum("no majority").http_status == 503
    assert e.VersionConflict("rotated").category is e.Category.CONFLICT
    assert e.QkmsError("of a newer node", reason="NOVELTY").http_status == 500


def test_unanswered_calls_are_never_reported_as_without_effect() -> None:
    """A caller may repeat after UNAVAILABLE, which must never apply a change twice."""
    assert e.OutcomeUnknown("may have happened").category is e.Category.UNANSWERED
