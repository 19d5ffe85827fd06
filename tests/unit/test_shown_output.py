"""The check of the guides' output accepts what differs between runs, and nothing else."""

import pytest

from runbooks.shown_output import find_missing
from runbooks.walkthrough import require_shown

TABLE = "NODE    ROLE     CONNECTED  ROOT\nnode-1  leader   yes        yes\nnode-4  learner  yes        no\n"


@pytest.mark.parametrize(
    ("shown", "output"),
    [
        ("at 2026-12-30 13:47:03, revision 9", "before\n  at 2027-01-02 03:04:05, revision 1798638\nafter"),
        ("set 005e9e98a59007db", "set 1234567812345678"),
        ("set 005e9e98a59007db", "set abcdefabcdefabcd"),
        ("--server 10.0.0.2:9203", "--server 127.51.200.1:9203"),
        ("/etc/qkms/node-1/node.toml: valid", "node.toml: valid"),
        ("node-1, node-2: stopped, because …", "node-2: stopped, because of (this)"),
        ("NODE  ROLE  ROOT\nnode-1  follower  yes", TABLE),
    ],
)
def test_what_changes_between_runs_may_differ(shown, output):
    assert find_missing(shown, output) == []


@pytest.mark.parametrize(
    ("shown", "output"),
    [
        ("node-4 is a voter", ""),
        ("node-4 is a voter", "node-4 is a learner"),
        ("node-4 is a voter", "node-4 is a voter no longer"),
        ("grade PQC", "grade QKD+PQC"),
        ("can take 1 node failure …", "can take 0 node failures"),
        ("first … last", "first\nlast"),
        ("NODE  ROLE  ROOT\nnode-4  learner  yes", TABLE),
        ("NODE  RENAMED\nnode-1  yes", TABLE),
    ],
)
def test_other_words_or_cells_are_reported(shown, output):
    assert find_missing(shown, output) == shown.splitlines()[-1:]


def test_a_section_fails_with_other_output_and_if_it_shows_none():
    with pytest.raises(AssertionError, match="is no longer a member"):
        require_shown("operate/members.md", "Remove a node", "node-1 stays")
    with pytest.raises(AssertionError, match="shows no output"):
        require_shown("operate/deploy.md", "Ports", "")
