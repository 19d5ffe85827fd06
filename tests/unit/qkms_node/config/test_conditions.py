"""A node reports each condition of SECURITY.md that its files, settings, rules or members do not meet."""

import shutil
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from click.testing import CliRunner

from foreign_keys.issuers import signing_sections
from ledgers.ledger_world import LedgerWorld, request
from ledgers.sites_world import declare, found
from one_node.local_node import local_node
from qkms.pki.development import DevelopmentPki, is_development_ca
from qkms_client import AsyncClient
from qkms_dev.cluster.config import overlay_file
from qkms_node.access.rule_warnings import RuleWarnings
from qkms_node.assembly.conditions import check_addresses, check_holders, check_site_votes, check_witnesses
from qkms_node.cli.main import main
from qkms_node.config import disk_secrets
from qkms_node.config.disk_secrets import check_secret_files
from qkms_node.config.node import load
from qkms_node.config.safeguards import check_safeguards
from qkms_node.config.sections import Member, Rule
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster

KME = {"kme_id": "kme-1", "kme_url": "https://127.0.0.1:9301"}
STRICT = {
    "root": {"policy": "require_qkd"},
    "raft": {"link_keys": "require_qkd"},
    "qkd": KME | {"alarms": {"qber_baseline": 0.02}},
}


@pytest.fixture
def home(tmp_path):
    bootstrap_cluster(tmp_path / "example", ClusterSpec("example", [InitialNode("n", "127.0.0.1")], "example"))
    (tmp_path / "example/n/seal.key").touch(0o600)
    return tmp_path / "example/n"


@pytest.fixture
def move_away(home):
    """Leaves a link to each file, as `serve --secrets` does."""
    with TemporaryDirectory(dir="/dev/shm") as memory:
        yield lambda *names: [(home / name).symlink_to(shutil.move(home / name, memory)) for name in names]


def configure(home, *changes):
    for sections in changes:
        overlay_file(home / "node.toml", {"node": sections}, "node")
    return load(home / "node.toml")


@pytest.mark.parametrize(
    ("left", "named"),
    [("seal.key", "seal.key_file"), ("node.key", "tls.private_key"), ("ca.passphrase", "ca.passphrase")],
)
def test_each_secret_beside_the_data_is_named(home, move_away, left, named):
    move_away(*{"seal.key", "node.key", "ca.passphrase"} - {left})
    [report] = check_secret_files(configure(home))
    assert (report.kind.code, named in report, ";" in report) == ("disk-opens-keys", True, False)
    move_away(left)
    assert not list(check_secret_files(configure(home)))


def test_disks_that_cannot_be_compared_give_a_hint(home, move_away, monkeypatch):
    move_away("seal.key", "node.key", "ca.passphrase")
    without_mounts = disk_secrets.Disks(home)
    monkeypatch.setattr(disk_secrets, "Disks", lambda: without_mounts)
    [report] = check_secret_files(configure(home))
    assert (report.kind.code, report.kind.severity.name) == ("disk-separation-unknown", "HINT")


def test_another_folder_of_the_same_disk_is_not_enough(home, move_away, tmp_path):
    move_away("node.key", "ca.passphrase")
    (tmp_path / "passphrase").touch()
    seal = {"mode": "passphrase", "secret_file": str(tmp_path / "passphrase")}
    [report] = check_secret_files(configure(home, {"seal": seal}))
    assert "seal.secret_file" in report


@pytest.mark.parametrize("has_tpm", [False, True])
def test_a_credential_without_a_tpm_counts_as_on_the_disk(home, move_away, monkeypatch, has_tpm):
    move_away("seal.key", "node.key", "ca.passphrase")
    monkeypatch.setattr(disk_secrets, "CREDENTIALS", Path("/dev/shm").resolve())
    monkeypatch.setattr(disk_secrets, "HOST_KEY", home / "node.toml")
    monkeypatch.setattr(disk_secrets, "TPM", home if has_tpm else home / "absent")
    assert len(list(check_secret_files(configure(home)))) == (not has_tpm)


def test_check_warns_before_the_node_has_created_its_seal_key(home):
    (home / "seal.key").unlink()
    done = CliRunner().invoke(main, ["check", "--config", str(home / "node.toml")])
    assert (done.exit_code, "warning: node.data_dir: a stolen data disk would open every key" in done.stderr) == (
        0,
        True,
    )


def test_a_readable_tls_key_is_reported(home):
    (home / "node.key").chmod(0o644)
    assert "secret-readable" in [report.kind.code for report in check_secret_files(configure(home))]


def test_only_a_development_cluster_is_exempt(home, tmp_path):
    paths = DevelopmentPki(tmp_path / "pki").certificate_path, home / "ca.pem", Path("/nonexistent")
    assert list(map(is_development_ca, paths)) == [True, False, False]


@pytest.mark.parametrize(
    ("sections", "code", "field"),
    [
        ({"access": {"admin": []}}, "no-administrator", "access.admin"),
        ({"audit": {"on_failure": "warn"}}, "safeguard-off", "audit.on_failure"),
        ({"raft": {"link_keys": "off"}}, "safeguard-off", "raft.link_keys"),
        ({"qkd": {"allow_relays": True}}, "safeguard-off", "qkd.allow_relays"),
        ({"qkd": {"allow_shared_kme": True}}, "safeguard-off", "qkd.allow_shared_kme"),
        ({"qkd": {"old_ciphers": True}}, "safeguard-off", "qkd.old_ciphers"),
        ({"qkd": {"alarms": {"on_qber_rise": "report"}}}, "safeguard-off", "qkd.alarms.on_qber_rise"),
        ({"qkd": {"alarms": {"on_telemetry_loss": "report"}}}, "safeguard-off", "qkd.alarms.on_telemetry_loss"),
        (
            {"integrations": {"kmip": {"listen": "127.0.0.1:5696", "legacy_ciphers": True}}},
            "safeguard-off",
            "integrations.kmip.legacy_ciphers",
        ),
        ({"raft": {"link_keys": "prefer_qkd"}}, "qkd-not-strict", "raft.link_keys"),
        ({"qkd": {"ca": "ca.pem"}}, "qkd-not-strict", "qkd.kme_identity"),
    ],
)
def test_a_weaker_setting_is_named(home, sections, code, field):
    assert not list(check_safeguards(configure(home, STRICT)))
    [report] = check_safeguards(configure(home, sections))
    assert (report.kind.code, report.split()[0].rstrip(":")) == (code, field)


def test_a_learned_baseline_is_named(home):
    [report] = check_safeguards(configure(home, STRICT | {"qkd": KME}))
    assert report.startswith("qkd.alarms.qber_baseline")


def test_reserved_permissions_of_others_are_reported_until_denied():
    world = LedgerWorld()
    service = "spiffe://example/service/*"
    configured = [
        Rule(principals=("spiffe://example/operator/*", "root", "spiffe://spire/*"), actions=("*",), keys=("*",)),
        Rule(principals=("job",), actions=("backup.save_to_recovery_key",)),
        Rule(principals=("tenant",), actions=("*",), keys=("tenant.*",)),
        Rule(principals=("script",), actions=("roles.update", "roles.delete", "cluster.*")),
    ]
    warnings = RuleWarnings(configured, ("root",), lambda: nullcontext(world.state))

    def report():
        warnings.collect()
        return list(check_holders(warnings.reserved_holders, ("spiffe://spire/",)))

    assert report() == (
        always := ["script is not an operator, but has permission for cluster.add, roles.delete and roles.update"]
    )
    world.do(c.CreatePolicy(request(), "p", "", (allow := RuleRecord(("backup.*", "tokens.*"), ("*",)),)))
    assert report() == always
    world.do(c.CreateRole(request(), "r", "", (service,), ("p",)))
    assert report() == [
        *always,
        f"principals that match {service} have permission for backup.restore, backup.save and tokens.create, "
        "even if they are not operators",
    ]
    deny = RuleRecord(("backup.restore", "backup.save", "tokens.create"), ("*",), effect="deny")
    world.do(c.UpdatePolicy(request(), "p", 0, "", (allow, deny)))
    assert report() == always


@pytest.mark.parametrize(("nodes", "witnesses", "reports"), [("ab", "w", 0), ("a", "w", 1), ("ab", "vw", 1)])
def test_witnesses_must_be_a_minority(nodes, witnesses, reports):
    assert len(check_witnesses(found(*nodes, witnesses=witnesses).state)) == reports


@pytest.mark.parametrize(
    ("nodes", "witnesses", "sites", "reported"),
    [
        ("ab", "w", {"east": "a", "west": "b"}, []),
        ("abc", "w", {"east": "a c", "west": "b"}, ["site east has 2 of the 4 voters (a, c)"]),
        ("abcd", "w", {"east": "a c", "west": "b d"}, []),
        ("ab", "w", {"east": "a", "west": "b w"}, ["site west has 2 of the 3 voters (b, w)"]),
        ("abc", "", {"east": "a c", "west": "b"}, []),
        ("ab", "w", {"east": "a b"}, []),
    ],
)
def test_a_witness_between_sites_must_outlast_each_of_them(nodes, witnesses, sites, reported):
    world = found(*nodes, witnesses=witnesses)
    assert world.do(declare(world, sites, witnesses=tuple(witnesses))).changed
    assert [each.partition(", so")[0] for each in check_site_votes(world.state)] == reported


@pytest.mark.parametrize(("nodes", "rpc", "reports"), [("ab", "a:2", 0), ("ab", "new:2", 1), ("a", "new:2", 0)])
def test_a_new_address_must_be_recorded_if_other_members_use_it(nodes, rpc, reports):
    me = Member(id="a", raft_address="a:1", rpc_address=rpc, sae_id="a")
    assert len(check_addresses(found(*nodes).state, me)) == reports


async def list_codes(node):
    async with AsyncClient(node.profile()) as client:
        return {finding.code for finding in (await client.status()).findings}


@pytest.mark.node
@pytest.mark.parametrize("is_development", [False, True])
async def test_a_node_reports_the_key_of_the_root_ca(tmp_path, monkeypatch, is_development):
    if not is_development:
        monkeypatch.setattr("qkms.pki.development.CA_NAME", "another CA")
    async with local_node(tmp_path, **signing_sections(tmp_path)) as node:
        codes = await list_codes(node)
    unmet = {"ca-key-on-node", "disk-opens-keys", "no-administrator", "reserved-permission"}
    assert codes & unmet == (set() if is_development else unmet)


@pytest.mark.node
async def test_a_witness_reports_its_ca(tmp_path, monkeypatch):
    async with local_node(tmp_path, **signing_sections(tmp_path)) as node:
        assert "witness-signs" not in await list_codes(node)
        monkeypatch.setattr(node.node.base.members, "is_witness", lambda _: True)
        assert "witness-signs" in await list_codes(node)
