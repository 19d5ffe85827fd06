"""Every table fits a terminal of the default width and loses nothing. A pipe gets one line per row."""

import re
from collections import Counter
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path
from unittest import mock

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from qkms.cli import tables
from qkms_client.cli.main import main
from qkms_client.cli.printing import output
from qkms_client.cli.printing.output import print_fields, table
from qkms_client.testing.server import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_qkd.kme.__main__ import main as qkms_kme
from sdk_rigs.profile_files import write_profile

CELLS = st.builds(str.__mul__, st.text("ab ,/", min_size=1, max_size=8), st.integers(0, 30))
LONG = "a" * 60


def on_a_terminal():
    return mock.patch.object(tables, "is_terminal", return_value=True)


def measure(text):
    return max(map(len, text.splitlines()))


def count_content(text):
    return Counter(re.findall("[ab,/]", text))


@given(st.integers(1, 12).flatmap(lambda n: st.lists(st.tuples(*[CELLS] * n), min_size=1, max_size=3)))
def test_any_table_fits_and_keeps_its_content(rows):
    columns = [f"column {number}" for number in range(len(rows[0]))]
    piped = table(columns, rows)
    with on_a_terminal():
        shown = table(columns, rows)
    assert piped.count("\n") == len(rows)
    assert measure(shown or " ") <= 100
    assert count_content(shown) == count_content("".join(map("".join, rows)))


@given(CELLS)
def test_any_field_fits_and_keeps_its_content(value):
    with redirect_stdout(StringIO()) as printed:
        print_fields([("key", "x"), ("tenure", value)])
    shown = printed.getvalue()
    assert measure(shown) <= 100
    assert count_content(shown) == count_content(value)


def test_a_table_of_exactly_100_columns_is_not_folded():
    with on_a_terminal():
        assert [table(("x", "y"), [("a" * 50, "b" * n)]).count("\n") for n in (48, 49)] == [1, 2]


def test_the_last_columns_follow_their_row_and_identifiers_stay_whole():
    rows = [(1, LONG, LONG, None, "OK"), (2, "b", None, None, None), (3, "b", f"{LONG},{LONG}", "late", "OK")]
    with on_a_terminal():
        assert table(("n", "key", "by", "note", "code"), rows).splitlines() == [
            "N  KEY",
            f"1  {LONG}",
            f"    BY: {LONG}  CODE: OK",
            "2  b",
            "3  b",
            f"    BY: {LONG},",
            f"        {LONG}",
            "    NOTE: late  CODE: OK",
        ]


def test_no_command_aligns_columns_by_itself():
    folder = Path(output.__file__).parents[1]
    aligning = [p.name for p in folder.rglob("*.py") if re.search(r"\.[lr]just\(|:[<>^][\d{]", p.read_text())]
    assert sorted(aligning) == ["main.py", "output.py"]


@pytest.mark.slow
def test_the_tables_of_the_planner_fit():
    def plan():
        done = CliRunner().invoke(
            qkms_kme, ["plan", str(Path(__file__).parents[4] / "examples/network/plan.toml")]
        )
        return done.stdout.rpartition("\n\n")[0]  # sentences follow, which the terminal wraps

    piped = plan()
    with on_a_terminal():
        assert measure(plan()) <= 100 < measure(piped)


@pytest.mark.node
@pytest.mark.slow
def test_the_tables_of_commands_fit_with_long_names(tmp_path):
    with MemoryServer(timeout_s=patient(15)) as server:
        profile = write_profile(server.profile("operator"), tmp_path / "profile.toml")

        def qkms(line):
            done = CliRunner().invoke(main, [*line.split(), "--profile", str(profile)])
            assert done.exit_code == 0, done.output
            return done.stdout

        principal = f"spiffe://qkms.dev/service/{LONG}"
        qkms(f"keys create {LONG}")
        qkms(f"policy create {LONG} --allow crypto.* --key {LONG}")
        qkms(f"role create {LONG} --principal {principal} --policy {LONG}")
        qkms(f"token create {principal}")
        assert qkms("audit query calls").split("\n")[0].split()[-2:] == ["ADDRESS", "NODE"], (
            "new columns come last"
        )
        for line in ("keys list --wide", "policy list", "role list", "token list", "audit query mutations"):
            assert measure(qkms(line)) > 100, line
            with on_a_terminal():
                shown = qkms(line)
            assert (measure(shown) <= 100, LONG in shown) == (True, True), shown
