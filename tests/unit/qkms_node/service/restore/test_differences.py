"""A restore compares the folders that `qkms-node init` has written with the records of the lost nodes."""

import dataclasses
import socket
import tomllib
from pathlib import Path

import pytest
import tomli_w
from click.testing import CliRunner
from msgspec import UNSET
from msgspec.structs import replace

from qkd_rigs.topologies import edit_example
from qkms.v1 import cluster_pb2 as pb
from qkms_client.cli.commands.backups.restore_report import describe_report
from qkms_client.codec import mapping
from qkms_client.types.restore import RestoreReport
from qkms_dev.cluster.config import overlay_file
from qkms_node.cli.main import main
from qkms_node.config.node import Config, decode
from qkms_node.ledger.sites.topology import DECLARATION
from qkms_node.ledger.state import Refusal, State
from qkms_node.service.backups.settings_report import record_settings
from qkms_node.service.cluster.members import Members
from qkms_node.service.restore.differences import report_differences
from qkms_node.service.restore.successors import Deployment
from qkms_node.service.restore.witnesses import require_no_former_witness
from runbooks.pasted_differences import paste

TWO = "--node a=10.0.0.1 --node b=10.0.0.2"
KMES = "--kme {}=https://kme-1.example --kme {}=https://kme-2.example"
RULE = {"principals": ["spiffe://qkms/service/retired"], "actions": ["crypto.decrypt"]}
TELEMETRY = [{"peers": ["b"], "url": "https://kme-1.example/figures", "qber": "/qber"}]
EVERY_SECTION = {
    "raft": {"link_keys": "require_qkd", "dial": {"b": "10.0.9.2:9101"}},
    "rpc": {"listen": "0.0.0.0:9201", "crypto_require_hybrid": True},
    "tls": {"trust_domains": [{"name": "example.org", "ca": "spire.pem"}], "refuse_weak_certificates": False},
    "seal": {"mode": "pkcs11", "module": "/usr/lib/hsm.so", "token_label": "one"},
    "qkd": {"kme_id": "k", "kme_url": "https://kme-1.example", "ca": "vendor.pem", "telemetry": TELEMETRY},
    "ca": {"leaf_lifetime_s": 3600},
    "enrol": {"address": "enrol.example:443"},
    "root": {"policy": "require_qkd"},
    "access": {"rules": [RULE]},
    "audit": {"archive_dir": "/mnt/archive/a", "min_keep_days": 7},
    "backup": {"dir": "/mnt/backups", "keep": 3},
    "limits": {"max_keys": 5},
    "northbound": {"saes": ["x"], "sites": {"west": ["x"]}, "etsi014": {"listen": "10.0.0.1:9401"}},
    "integrations": {"vault": {"listen": "127.0.0.1:8200", "require_hybrid": True}},
    "metrics": {"listen": "127.0.0.1:9000"},
    "tracing": {"endpoint": "https://traces.example"},
    "log": {"level": "debug"},
    "partners": [
        {"id": "bank", "sae_id": "x", "local_sae_id": "y", "kme_id": "p", "kme_url": "https://p.example"}
    ],
}


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(folder, options):
    done = CliRunner().invoke(main, f"init --dir {folder} {options}", catch_exceptions=False)
    assert done.exit_code == 0, done.output


def init_sites(folder, options=""):
    Path("sites.toml").write_bytes(edit_example("witness", {}))
    init(folder, f"--topology sites.toml {options}")


def edit(home, **sections):
    overlay_file(Path(home, "node.toml"), {"node": sections}, "node")


def read_config(path):
    return decode(Path(path), Path("/home"))


def deploy(folder):
    configs = [read_config(path) for path in Path(folder).glob("*/node.toml")]
    members = Members(configs[0])
    settings = {each.node.id: record_settings(each) for each in configs}
    return Deployment(members.of(State()), settings, members.topology(State()))


def compare(lost=None):
    report = pb.RestoreReport()
    report_differences(report, lost or deploy("old"), deploy("new"))
    return mapping.record(RestoreReport, report)


def follow_report():
    printed = "\n".join(describe_report(compare()))
    for path in Path("new").glob("*/node.toml"):
        path.write_text(paste(printed, path.parent.name, path.read_text()))
    assert compare().warnings == ()


@pytest.mark.parametrize(
    "nodes",
    [
        "a=10.0.0.1 b=10.0.0.2",
        "a=10.0.0.2 b=10.0.0.1",
        "y=10.0.1.1:7000 x=10.0.1.2",
        "a=a.example b=[fd00::2]",
        "a=127.0.0.1 b=127.0.0.1:9111",
    ],
)
def test_a_faithful_restore_is_quiet(nodes):
    init("old", f"{TWO} {KMES.format('a', 'b')} --metrics --backup-dir /mnt/backups --approver p --approver q")
    for number, node in enumerate("ab", start=1):
        vault = {"listen": f"10.0.0.{number}:8200"}
        edit(f"old/{node}", integrations={"vault": vault}, audit={"archive_dir": f"/mnt/{node}"})
    one, other = nodes.split()
    init("new", f"--node {one} --node {other} {KMES.format(one[0], other[0])} --inherit old/a/node.toml")
    assert (compare().differences, compare().warnings) == ((), ())


@pytest.mark.parametrize("options", ["--kubernetes", f"--company-ca {TWO}"])
def test_an_outdated_rule_comes_first(options):
    init("old", options)
    init("new", f"{options} --for-restore --inherit {min(Path('old').glob('*/node.toml'))}")
    assert compare().warnings == ()
    for path in Path("new").glob("*/node.toml"):
        rules = tomllib.loads(path.read_text())["access"]["rules"]
        edit(path.parent, access={"rules": [RULE, *reversed(rules)]}, raft={"require_hybrid": True})
    access, raft = compare().differences
    assert (access.may_weaken, raft.may_weaken, set(access.nodes)) == (True, False, set(deploy("new").members))
    assert access.changes == (
        'access.rules now has {principals = ["spiffe://qkms/service/retired"], actions = ["crypto.decrypt"], '
        'keys = ["*"]}',
    )
    follow_report()


@pytest.mark.parametrize("edited", ["old", "new"])
def test_the_report_alone_rebuilds_every_section(edited):
    assert EVERY_SECTION.keys() == set(Config.__struct_fields__) - {"node", "cluster"}
    init("old", TWO)
    init("new", TWO)
    edit(f"{edited}/a", **EVERY_SECTION)
    assert {each.name: each.nodes for each in compare().differences} == dict.fromkeys(EVERY_SECTION, ("a",))
    follow_report()
    assert read_config("new/a/node.toml") == read_config("old/a/node.toml")


def test_the_lost_values_fit_the_new_ids_and_addresses():
    init("old", TWO)
    edit("old/a", **EVERY_SECTION)
    init("new", "--node x=10.0.1.1 --node y=10.0.0.2")
    follow_report()
    new = read_config("new/x/node.toml")
    assert (new.northbound.etsi014.listen, new.integrations.vault.listen) == ("10.0.1.1:9401", "127.0.0.1:8200")
    assert (new.audit.archive_dir.name, new.qkd.telemetry[0].peers) == ("x", ("y",))


def test_a_kme_means_the_same_in_both_forms():
    init_sites("old")
    init_sites("new")
    table = tomllib.loads((path := Path("old/west-1/node.toml")).read_text())
    table["qkd"] |= table["qkd"].pop("kmes")[0]
    path.write_text(tomli_w.dumps(table))
    assert compare().warnings == ()
    edit("old/west-1", qkd={"telemetry": TELEMETRY})
    assert compare().differences[0].changes[0].startswith("qkd.kmes[0].telemetry lacks")
    follow_report()


def test_a_node_without_a_successor_leaves_its_own_settings():
    init("old", TWO)
    edit("old/b", partners=EVERY_SECTION["partners"])
    init("new", "--node a=10.0.0.1")
    partners, members = compare().differences
    assert tomllib.loads(partners.toml) == {"partners": EVERY_SECTION["partners"]}
    assert members.commands[0] == "qkms cluster add b --raft-address 10.0.0.2:9101 --rpc-address 10.0.0.2:9201"


def test_an_additional_node_is_compared_too():
    init("old", "--node a=10.0.0.1")
    init("new", TWO)
    edit("new/b", access={"rules": [RULE]})
    assert [(each.name, *each.nodes) for each in compare().differences] == [("access", "b"), ("members", "b")]


def test_an_older_backup_says_what_it_cannot_tell():
    init("old", f"{TWO} --approver p --approver q")
    edit("old/a", seal={"mode": "peers"})
    init("new", TWO)
    lost = deploy("old")
    lost.settings["a"] = replace(lost.settings["a"], rest=UNSET)
    del lost.settings["b"]
    report = compare(lost)
    assert [each.name for each in report.differences] == ["access", "seal"]
    assert "no usable record of the settings of b;" in report.warnings[1]
    assert "does not record [access]" in report.warnings[2]


def test_the_shared_settings_of_a_witness_are_never_advised():
    init_sites("old", "--approver p --approver q")
    edit("old/cloud-1", access={"rules": [RULE]})
    init_sites("new")
    [access] = compare().differences
    assert access.nodes == ("cloud-1", "east-1", "west-1")
    assert "retired" not in str(access)
    follow_report()


@pytest.mark.parametrize("rest", ["[", "raft = 1", "[seal]\nkey_file = 1", "x = " + "[" * 5000], ids=range(4))
def test_a_malformed_record_of_a_witness_blocks_no_restore(rest):
    init_sites("new")
    lost = deploy("new")
    lost.settings["cloud-1"] = replace(lost.settings["cloud-1"], rest=rest)
    [warning] = compare(lost).warnings
    assert "no usable record of the settings of cloud-1" in warning


def test_no_secret_is_recorded():
    init("old", TWO)
    edit("old/a", tracing={"endpoint": "https://me:hunter2@traces.example"}, ca={"passphrase_file": "hunter2"})
    edit("old/a", seal={"secret_file": "hunter2"})
    assert "hunter2" not in str(deploy("old").settings)


def test_the_report_names_its_guesses_and_leaves_no_empty_site():
    init_sites("old")
    init("new", "--node a=10.9.0.1 --node west-1=10.9.0.2")
    report = compare()
    [guess] = (each for each in report.warnings if "guesses" in each)
    assert "a replaces east-1 of the site east" in guess
    [sites] = (each for each in report.differences if each.name == "sites and links")
    assert sites.commands[-2:] == ("qkms sites remove a", "qkms sites remove west-1")


def test_an_emptied_site_loses_its_link_and_its_preference_before_it_is_removed():
    topology = tomllib.loads(edit_example("witness", {}).decode())
    topology["nodes"].append({"id": "west-2", "site": "west", "address": "127.0.0.1:9131"})
    Path("sites.toml").write_text(tomli_w.dumps(topology))
    init("old", "--topology sites.toml")
    topology["cluster"]["preferred_site"] = "north"
    topology["sites"].append({"id": "north"})
    topology["nodes"][-1]["site"] = "north"
    topology["kmes"].append({"id": "kme-north", "site": "north", "url": "https://127.0.0.1:9303"})
    topology["links"].append({"kmes": ["kme-west", "kme-north"], "km": 1})
    Path("split.toml").write_text(tomli_w.dumps(topology))
    init("new", "--topology split.toml")
    [sites] = (each for each in compare().differences if each.name == "sites and links")
    assert sites.commands[-4:] == (
        "qkms sites move west-2 west",
        "qkms sites unlink west north",
        "qkms sites prefer west",
        "qkms sites remove north",
    )


def require_refusal_of_b(old, new):
    """The lost witness had the host `old`, and the new node b has `new`, with the same port."""
    init_sites("old")
    lost = deploy("old")
    backup = State()
    backup.members["cloud-1"] = replace(lost.members["cloud-1"], raft_address=f"{old}:9101")
    backup.declarations[DECLARATION] = lost.topology.declaration
    init("new", f"--node a={new}:8101 --node b={new}:9101 --node c=127.0.0.2:9101")
    cluster = deploy("new")
    with pytest.raises(Refusal, match="would go to b, whose"):
        require_no_former_witness(backup, cluster.members.values(), cluster.topology, "a")


@pytest.mark.parametrize(("old", "new"), [("127.0.0.1", "localhost"), ("localhost", "127.0.0.1")])
def test_a_former_witness_is_recognised_under_another_name(old, new):
    require_refusal_of_b(old, new)


@pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="a backup does not identify a machine")
def test_a_former_witness_is_recognised_at_its_other_ip_address():
    require_refusal_of_b("[::1]", "127.0.0.1")


@pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason="a failed lookup counts as another machine")
def test_a_former_witness_is_recognised_while_dns_is_down(monkeypatch):
    def fail(*_, **__):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    require_refusal_of_b("localhost", "127.0.0.1")


@pytest.mark.parametrize(
    ("node", "is_removed"),
    [("b=10.0.0.2", True), ("x=10.0.0.2", True), ("c=10.0.0.3", False), ("x=10.0.0.9", False)],
)
def test_a_node_in_the_place_of_a_removed_one_is_named(node, is_removed):
    init("first", TWO)
    init("old", "--node a=10.0.0.1 --node c=10.0.0.3")
    init("new", f"--node a=10.0.0.1 --node {node}")
    report = compare(dataclasses.replace(deploy("old"), removed=(deploy("first").members["b"],)))
    assert ("the removed b; the lost cluster last had c at 10.0.0.3" in str(report.differences)) is is_removed


def test_a_lost_limit_of_the_queue_is_reported_but_weakens_nothing():
    init("old", TWO)
    init("new", TWO)
    edit("old/a", rpc={"max_queued_ms": 2_000})
    [rpc] = compare().differences
    assert (rpc.changes, rpc.may_weaken) == (("rpc.max_queued_ms was 2000, and is now 30000",), False)


def test_a_lost_deny_rule_may_weaken_the_cluster():
    init("old", TWO)
    init("new", TWO)
    rules = tomllib.loads(Path("old/a/node.toml").read_text())["access"]["rules"]
    for node in "ab":
        edit(f"old/{node}", access={"rules": [*rules, RULE | {"effect": "deny"}]})
    [access] = compare().differences
    assert access.may_weaken
