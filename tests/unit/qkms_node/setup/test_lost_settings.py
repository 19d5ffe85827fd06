"""`qkms-node init --inherit` gives a restored cluster the protections and listeners of the lost one."""

import re
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from qkd_rigs.topologies import edit_example
from qkms_dev.cluster.config import overlay_file
from qkms_node.cli.main import main
from qkms_node.config.node import load

RESTORE = "--ca witness/ca --for-restore --new-operators-only --inherit node.toml --dir new"


def init(options, *, succeeds=True):
    done = CliRunner().invoke(main, f"init {options}", catch_exceptions=False)
    assert (done.exit_code == 0) == succeeds, done.output
    return done.output


def edit(**sections):
    overlay_file(Path("node.toml"), {"node": sections}, "node")


@pytest.fixture(autouse=True)
def lost_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, network in (("old", "10.0.0"), ("new", "10.0.1")):
        addresses = {f"nodes.{i}.address": f"{network}.{i + 1}" for i in range(3)}
        Path(f"{name}.toml").write_bytes(edit_example("witness", addresses))
    init("--topology old.toml --ca-algorithm ml-dsa-65 --metrics --backup-dir old --approver a --approver b")
    shutil.copy("witness/west-1/node.toml", ".")


def test_every_node_gets_the_settings_at_its_own_address():
    edit(integrations={"kmip": {"listen": "10.0.0.1:5696"}}, qkd={"min_store": 77})
    edit(audit={"archive_dir": str(Path.cwd())})
    said = init(f"{RESTORE} --topology new.toml")
    assert "supply" not in said
    assert "WARNING" not in said
    assert "profile-SITE.toml backup restore" in said
    lost, east, witness = (
        load(Path(home, "node.toml")) for home in ("witness/west-1", "new/east-1", "new/cloud-1")
    )
    assert east.access == witness.access == lost.access
    assert witness.audit.archive_dir == Path.cwd()
    assert (east.integrations.kmip.listen, east.backup) == ("10.0.1.2:5696", lost.backup)
    assert (east.qkd.min_store, [kme.kme_id for kme in east.kmes]) == (77, ["kme-east"])
    assert (witness.metrics.tls_listen, witness.metrics.client_ca.name) == ("10.0.1.3:9465", "classical-ca.pem")
    assert (witness.integrations.kmip, witness.backup, witness.qkd) == (None, None, None)


def test_a_restore_never_admits_old_operators():
    init("--ca witness/ca --for-restore --topology new.toml --dir new")
    assert load(Path("new/west-1/node.toml")).cluster.new_operators_since_ms is not None
    assert "add --for-restore" in init("--new-operators-only --node n=10.0.1.1", succeeds=False)


def test_options_take_precedence():
    edit(backup={"keep": 5}, access={"rules": [{"principals": ["x"], "actions": ["keys.get"], "keys": ["*"]}]})
    init(f"{RESTORE} --node n=10.0.1.1 --backup-dir other --approver c --approver d --metrics")
    new = load(Path("new/n/node.toml"))
    assert (new.backup.dir.name, new.backup.keep, new.root.policy) == ("other", 5, "pqc_only")
    assert [name[-1] for name in new.access.approvers] == ["c", "d"]
    assert [rule.principals for rule in new.access.rules] == [("x",), ("external:metrics/prometheus",)]


def test_a_default_of_the_lost_node_stays():
    edit(access={"rules": [], "admin": []}, audit={"max_bytes": 0}, log={"served_calls": True})
    edit(tls={"refuse_weak_certificates": False})
    assert "does not allow" in init(f"{RESTORE} --topology new.toml")
    new = load(Path("new/east-1/node.toml"))
    assert (new.access.rules, new.access.admin, new.audit.max_bytes) == ((), (), 0)
    assert (new.log.served_calls, new.tls.refuse_weak_certificates) == (True, False)


def test_each_setting_that_is_not_inherited_is_named():
    kme = {"kme_id": "kme-west", "kme_url": "https://127.0.0.1:9301", "require_hybrid": True}
    edit(root={"policy": "prefer_qkd"}, qkd={"kmes": [kme], "max_stock_age_ms": 7_200_000})
    [names] = re.findall(r"settings of west-1: (.*)\. Unless", init(f"{RESTORE} --topology new.toml"))
    assert set(names.split(", ")) == {"root.policy", "qkd.kmes.0.require_hybrid", "qkd.max_stock_age_ms"}


def test_a_listener_for_encryptors_keeps_its_settings():
    Path("new.toml").write_bytes(
        edit_example("witness", {"encryptors": [{"sites": ["west", "east"], "saes": ["a", "b"]}]})
    )
    edit(northbound={"saes": ["a"], "etsi014": {"listen": "10.0.0.1:9401", "require_hybrid": True}})
    said = init(f"{RESTORE} --topology new.toml")
    assert load(Path("new/west-1/node.toml")).northbound.etsi014.require_hybrid
    assert "what west-1 did not have: skip." in said
    assert "client_names, update that list" in said


def test_a_rehearsal_is_not_told_to_copy_the_backup_folder():
    assert "WARNING" not in init(f"{RESTORE} --topology new.toml --backup-dir rehearsal")


def test_a_missing_file_is_named():
    edit(integrations={"kmip": {"listen": "10.0.0.1:5696", "client_ca": "array.pem"}})
    edit(seal={"mode": "passphrase", "secret_file": "seal.secret"})
    said = init(f"{RESTORE} --topology new.toml")
    assert "new/east-1/array.pem (integrations.kmip.client_ca)" in said
    assert "new/east-1/seal.secret (seal.secret_file)" in said


@pytest.mark.parametrize(
    ("file", "problem"),
    [
        ("witness/cloud-1/node.toml", "a witness"),
        ("node.toml", "trust domain witness"),
        ("none.toml", "none.toml"),
    ],
)
def test_an_unfit_file_is_refused(file, problem):
    assert problem in init(f"--node n=10.0.1.1 --dir new --inherit {file}", succeeds=False)
    assert not Path("new").exists()
