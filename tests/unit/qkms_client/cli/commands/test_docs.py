"""`qkms docs` shows what messages cite, and helps with what it does not know."""

import json
import re
import sqlite3
import sys
from functools import cache

import pytest
from click.testing import CliRunner

from qkms_client.cli.main import main
from qkms_client.cli.manual import pages as manual
from qkms_client.cli.manual.search import search
from runbooks.documented_commands import ROOT, SOURCES

PAGE = "# Title\n## `a.b`, c\n```sh\n# comment\n```\n### Part\none\n## Part\ntwo\n"


def docs(*words, status=0):
    done = CliRunner().invoke(main, ["docs", *words], env={"QKMS_PROFILE": "/missing.toml"})
    assert done.exit_code == status, done.output
    return done.stderr if status else done.stdout


def test_the_list_has_each_page_with_its_title():
    listed = dict(line.split(maxsplit=1) for line in docs().splitlines())
    assert listed["docs/operate/deploy.md"] == "Deploying a cluster"
    assert {ROOT / name for name in listed} == {*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")}


@pytest.mark.parametrize("name", ["README.md", "docs/node.toml", "examples/chart/values.yaml"])
def test_a_file_is_printed_unchanged(name):
    assert docs(name) == (ROOT / name).read_text()
    assert docs("--path", name) == f"{ROOT / name}\n"


@pytest.mark.parametrize(
    "cited", ["(docs/operate/deploy.md#ports).", "../operate/deploy.md#ports", "deploy#ports"]
)
def test_a_section_is_found_as_messages_and_links_cite_it(cited):
    assert re.findall(r"^#.*", docs(cited), re.MULTILINE) == ["## Ports"]


def test_a_section_has_its_code_and_subsections():
    assert manual.find_section(PAGE, "ab-c") == "## `a.b`, c\n```sh\n# comment\n```\n### Part\none\n"
    assert manual.find_section(PAGE, "part_1") == "## Part\ntwo\n"


def test_every_section_that_a_program_or_an_alert_cites_is_found():
    sources = [path for top in SOURCES for path in (ROOT / top).rglob("*.py")]
    text = "".join(path.read_text() for path in (*sources, ROOT / "examples/monitoring/alerts.yml"))
    cited = set(re.findall(r"(docs/[\w/.-]+)#([\w-]+)", text))
    assert len(cited) > 20
    show = cache(docs)
    assert [(page, anchor) for page, anchor in cited if not manual.find_section(show(page), anchor)] == []


class ConnectionWithoutFts5(sqlite3.Connection):
    """Gets SQLite's own error for an extension that was not compiled in."""

    def execute(self, sql, *parameters):
        return super().execute(sql.replace("fts5", "absent"), *parameters)


@pytest.fixture(params=["complete", "without FTS5", "without sqlite3"])
def any_python(request, monkeypatch):
    if request.param == "without FTS5":
        monkeypatch.setattr(sqlite3, "connect", ConnectionWithoutFts5)
    elif request.param == "without sqlite3":
        monkeypatch.setitem(sys.modules, "sqlite3", None)


def test_a_search_needs_only_some_words_and_puts_the_headings_of_guides_first(any_python):
    pages = {
        "docs/releases/old": "# Open ports",
        "docs/a": "# A\nThe [ports](firewall) are these.\n## B\nWhich do I support?",
        "docs/b": "# Open ports",
    }
    assert search(pages, "Which firewall PORT do I open?") == [
        ("docs/b#open-ports", "Open ports"),
        ("docs/releases/old#open-ports", "Open ports"),
        ("docs/a#a", "The ports are these."),
    ]


@pytest.mark.parametrize(
    "question", ['"seal', "NOT seal*", "(seal.key", "x: sealing", "sea", "seal \udcff", "the"]
)
def test_no_character_or_word_of_a_question_is_an_operator(any_python, question):
    assert search({"a": "# A\nthe `seal.key`\n# B"}, question) == [("a#a", "the `seal.key`")]


def test_a_path_that_is_no_page_is_searched_for():
    assert "docs/operate/deploy.md#systemd\n" in docs("/etc/qkms/node-1", "seal.key")


@pytest.mark.parametrize(
    ("words", "status", "offered"),
    [
        (["docs/operate/deplyo"], 2, "docs/operate/deploy.md"),
        (["deplyo"], 1, "docs/operate/deploy.md"),
        (["?"], 1, "try other words"),
        (["deploy.md#prots"], 2, "docs/operate/deploy.md#ports"),
        (["kubernetes.md"], 2, "docs/integrations/kubernetes.md\n  docs/operate/kubernetes.md"),
        (["--path", "examples/charts"], 2, "examples/chart"),
        (["--path", ""], 2, "empty"),
        (["docs/../pyproject.toml"], 2, "this release has no"),
        (["docs/pictures/console-map.png"], 2, "is not text"),
    ],
)
def test_an_unknown_page_gets_the_nearest_names(words, status, offered):
    assert offered in docs(*words, status=status)


def test_json_is_printed_if_the_option_is_before_or_after_the_command():
    page = "docs/operate/deploy.md"
    listed = CliRunner().invoke(main, ["--json", "docs"]).stdout
    assert {"page": page, "title": "Deploying a cluster"} in json.loads(listed)
    assert {"section": f"{page}#ports", "line": "Ports"} in json.loads(docs("--json", "ports"))
    assert json.loads(docs("--json", page)) == {"page": page, "text": docs(page).rstrip()}
    assert json.loads(docs("--json", "--path", page)) == {"path": str(ROOT / page)}


@pytest.mark.parametrize(
    ("term", "guide"),
    [
        ("which firewall ports do I need to open", "operate/deploy"),
        ("what happens when the QKD link goes down", "qkd/policy"),
        ("an operator's laptop was stolen", "operate/revocation"),
        ("split brain", "operate/recovery"),
        ("disaster recovery", "operate/recovery"),
        ("quorum loss", "operate/recovery"),
        ("snapshot", "operate/backup"),
        ("Shamir", "operate/backup"),
        ("dual control", "operate/approvals"),
        ("four eyes", "operate/approvals"),
        ("control groups", "operate/approvals"),
        ("rollback", "operate/upgrade"),
        ("key rotation", "develop/keys"),
        ("key deletion", "develop/keys"),
        ("envelope encryption", "develop/local-encryption"),
        ("encryption context", "develop/sdk"),
        ("crypto shredding", "develop/erasure"),
        ("field level encryption", "develop/columns"),
        ("RBAC", "operate/access"),
        ("ACL", "operate/access"),
        ("key policy", "operate/access"),
        ("multi-tenancy", "operate/access"),
        ("audit trail", "operate/audit"),
        ("CloudTrail", "operate/audit"),
        ("HSM", "operate/seals"),
        ("auto-unseal", "integrations/vault"),
        ("BYOK", "integrations/byok"),
        ("OIDC", "operate/logins"),
        ("workload identity", "operate/logins"),
        ("rate limit", "operate/limits"),
        ("multi-region", "operate/sites"),
        ("high availability", "operate/sites"),
        ("failover", "operate/standby"),
        ("DR replication", "operate/standby"),
        ("air-gapped", "start/install"),
        ("alerting", "operate/monitoring"),
        ("mTLS", "operate/listeners"),
        ("clock skew", "operate/clocks"),
        ("hardware requirements", "operate/capacity"),
        ("encryption at rest", "integrations/kubernetes"),
        ("Docker", "operate/containers"),
    ],
)
def test_a_term_of_the_field_finds_its_guide_among_the_first_three(term, guide):
    found = json.loads(docs("--json", term))
    assert f"docs/{guide}.md" in [each["section"].partition("#")[0] for each in found[:3]]


@pytest.mark.parametrize(
    ("question", "section"),
    [
        ("rotate a key automatically", "develop/keys.md#rotate-a-key-automatically"),
        ("who used a key", "operate/audit.md#see-who-used-a-key"),
        ("the fibre is cut", "qkd/policy.md#when-a-link-is-down"),
        ("test without a cluster", "develop/testing.md#testing-your-service"),
        ("go back to the previous version", "operate/upgrade.md#downgrade"),
        ("we lost two of three servers", "operate/recovery.md#servers-or-data-are-lost"),
    ],
)
def test_a_common_question_finds_its_answer_first(question, section):
    assert json.loads(docs("--json", question))[0]["section"].startswith(f"docs/{section}")


@pytest.mark.parametrize(
    ("question", "page"),
    [
        ("is it FIPS certified", "SECURITY.md"),
        ("three or five nodes", "docs/operate/capacity.md"),
        ("sign a docker image", "docs/integrations/vault-signing.md"),
        ("difference between disable and destroy", "docs/develop/keys.md"),
        ("do I need QKD hardware", "README.md"),
        ("is it ready for production", "README.md"),
        ("which algorithms are supported", "docs/develop/keys.md"),
        ("undo the deletion of a key", "docs/operate/recover-versions.md"),
        ("how big can a plaintext be", "docs/develop/sdk.md"),
        ("use it from Java", "docs/develop/grpc.md"),
        ("does it run on Windows", "docs/start/install.md"),
        ("give a service read-only access", "docs/operate/access.md"),
        ("I forgot the passphrase of a node", "docs/operate/seals.md"),
        ("send logs to Splunk", "docs/operate/audit.md"),
        ("how many requests per second", "docs/operate/capacity.md"),
        ("disk is full", "docs/operate/troubleshooting.md"),
        ("add a fourth node", "docs/operate/members.md"),
        ("encrypt a MySQL database", "docs/integrations/kmip-clients.md"),
        ("Grafana dashboard", "docs/operate/monitoring.md"),
        ("a recovery share is lost", "docs/operate/backup.md"),
        ("permission denied error", "docs/operate/access.md"),
        ("change the IP address of a node", "docs/operate/members.md"),
        ("sign a JWT", "docs/develop/signing.md"),
        ("put it behind a load balancer", "docs/operate/listeners.md"),
    ],
)
def test_a_newcomers_question_finds_its_page_first(question, page):
    assert json.loads(docs("--json", question))[0]["section"].partition("#")[0] == page
