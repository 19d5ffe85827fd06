"""The inventory of keys, the list of who may, and updates that lose nothing, against a node."""

import asyncio
import csv
import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from one_node.access_node import OPERATOR, REPORT, Line
from one_node.access_node import name as name
from one_node.access_node import server as server
from protocols.vault_backups import make_backup
from qkms.crypto.classical import is_classical
from qkms_client import Algorithm, AsyncClient, Client, Grade, Rule, errors
from qkms_client.cli.printing.output import print_json_array
from qkms_client.descriptions.inventory import COLUMNS, protect_text
from qkms_client.types.algorithms import WITH_PUBLIC_KEY

pytestmark = pytest.mark.node

DAY = timedelta(days=1)


@pytest.fixture
def kms(server):
    with Client(server.profile("operator")) as client:
        yield client


@pytest.fixture
def qkms(server, tmp_path):
    def run(*arguments, code=0):
        done = Line(server, tmp_path)(*arguments)
        assert done.exit_code == code, done.output
        return done

    return run


def test_every_public_key_algorithm_is_classical_unless_it_is_known_to_be_post_quantum():
    post_quantum = {each for each in Algorithm if each.startswith(("ML_", "SLH_", "X25519MLKEM"))}
    assert set(filter(is_classical, Algorithm)) == WITH_PUBLIC_KEY - post_quantum


def test_a_classical_key_never_has_a_post_quantum_grade(kms, qkms, name):
    for grade in (Grade.PQC, Grade.QKD_PQC):
        with pytest.raises(errors.AlgorithmUnsuitable, match="quantum computer"):
            kms.create_key(name, algorithm="ECDSA_P256_SHA256", required_grade=grade, skip_initial_version=True)
    key = kms.create_key(name, algorithm="RSA_2048")
    with pytest.raises(errors.AlgorithmUnsuitable, match="quantum computer"):
        kms.update_key(key, required_grade=Grade.PQC)
    [version] = kms.list_versions(key)
    results = (version, kms.sign(key, b"x"), kms.encrypt(key, b"x"), kms.get_public_key(key))
    assert {key.primary_grade, *(each.grade for each in results)} == {Grade.CLASSICAL}
    assert version.protection_grade is Grade.PQC
    assert key.quantum_safe is False
    assert "grade CLASSICAL" in qkms("keys", "rotate", name).stdout


def test_only_material_from_the_cluster_is_known_to_be_quantum_safe(kms, name):
    assert kms.create_key(f"{name}.a", algorithm="ML_DSA_44", required_grade=Grade.PQC).quantum_safe is True
    kms.import_vault_backup(f"{name}.b", make_backup(1))
    assert kms.get_key(f"{name}.b").quantum_safe is None
    assert kms.rotate_key(f"{name}.b").key.quantum_safe is None
    assert kms.get_key(f"{name}.b").quantum_safe is None
    kms.update_key(f"{name}.b", min_decrypt_version=2)
    assert kms.get_key(f"{name}.b").quantum_safe is True


def test_filters_select_by_tenant_label_and_age_of_the_primary_version(kms, qkms, name):
    kms.create_key(f"{name}.owned", labels={"owner": "x"})
    kms.create_key(f"{name}:empty", labels={"owner": ""})
    kms.create_key(f"{name}:space", labels={"owner": " "})
    kms.create_key(f"{name}x")
    for key_id in (f"{name}.old", f"{name}.rotated"):
        kms.import_vault_backup(key_id, make_backup(1))
    kms.rotate_key(f"{name}.rotated")

    def select(*options):
        listed = json.loads(qkms("keys", "list", "--tenant", name, "--json", *options).stdout)
        return [each["name"].removeprefix(f"keys/{name}") for each in listed]

    assert select() == [".old", ".owned", ".rotated", ":empty", ":space"]
    assert select("--without-label", "owner") == [".old", ".rotated", ":empty", ":space"]
    assert select("--older-than", "365d") == [".old"]
    assert select("--breaks-rules") == []
    qkms("keys", "list", "--without-label", "owner=x", code=2)
    assert "TENANT_NOT_FOUND" in qkms("keys", "list", "--tenant", f"{name}y", "--breaks-rules", code=3).stderr
    kms.create_tenant(f"{name}y")
    assert qkms("keys", "list", "--tenant", f"{name}y", "--json").stdout.strip() == "[]"


def test_csv_and_a_pipe_have_every_column(kms, qkms, name):
    key = kms.create_key(name, labels={"=cmd|'/c calc'!A0": 'a,"b"\n'}, rotation_period=90 * DAY)
    [row] = csv.DictReader(qkms("keys", "list", "--prefix", name, "--csv").stdout.splitlines())
    assert row["labels"] == "'=cmd|'/c calc'!A0=" + r'"a,\"b\"\n"'
    assert (row["rotation period"], row["quantum-safe"], row["export"]) == ("90 days", "yes", "NEVER")
    assert datetime.fromisoformat(row["primary since"]).replace(tzinfo=UTC) == key.primary_time.replace(
        microsecond=0
    )
    piped = qkms("keys", "list", "--prefix", name).stdout
    assert [each.strip() for each in piped.splitlines()[0].split("  ") if each] == [each.upper() for each in row]
    assert piped == qkms("keys", "get", name).stdout


@pytest.mark.parametrize(
    ("text", "protected"),
    [("pay", "pay"), ("+1", "'+1"), ("@a", "'@a"), (" =1", "' =1"), ("007", "'007"), ("a=b;=1", "a=b;'=1")],
)
def test_text_stays_text_in_a_spreadsheet(text, protected):
    assert protect_text(text) == protected


def test_json_streams_and_stays_open_after_a_failure(capsys):
    def fail_late():
        yield from range(250)
        raise errors.NoQuorum("gone")

    with pytest.raises(errors.NoQuorum):
        print_json_array(fail_late())
    assert json.loads(capsys.readouterr().out + "]") == list(range(200))
    print_json_array(range(250))
    assert capsys.readouterr().out == f"{list(range(250))}\n"


async def test_concurrent_changes_of_labels_all_stay(server, name):
    async with AsyncClient(server.profile("operator")) as kms:
        await kms.create_key(name, labels={"gone": "1", "kept": "1"})
        added = {f"a.{number}": "1" for number in range(30)}
        updates = [kms.update_key(name, add_labels={label: text}) for label, text in added.items()]
        await asyncio.gather(*updates, kms.update_key(name, remove_labels=["gone"]))
        assert (await kms.get_key(name)).labels == added | {"kept": "1"}
        with pytest.raises(errors.InvalidField, match="would have 71 labels"):
            await kms.update_key(name, add_labels={f"b{number}": "" for number in range(40)})


def test_an_update_keeps_the_description_and_the_rules_that_it_omits(kms, qkms, name):
    allow = ("--allow", "keys.get", "--key", "*")
    members = ("--principal", REPORT, "--policy", name)
    for kind, options in (("policy", allow), ("role", members), ("tenant", ())):
        qkms(kind, "create", name, *options, "--description", "ticket 4711")
        assert "ticket 4711" in qkms(kind, "update", name, *options).stdout
        assert "ticket 4711" in qkms(kind, "get", name).stdout
        assert "ticket 4711" not in qkms(kind, "update", name, *options, "--description", "").stdout
    kms.delete_role(name)
    kms.update_tenant(name, max_rotation_period=DAY, required_labels=["owner"])
    tenant = kms.update_tenant(name, max_keys=5)
    assert (tenant.max_rotation_period, tenant.required_labels) == (DAY, ("owner",))


def test_setting_a_rule_lists_the_keys_that_break_it(kms, qkms, name):
    kms.create_key(f"{name}.a")
    kms.create_key(f"{name}.b", labels={"owner": "x"}, rotation_period=90 * DAY)
    shown = qkms("tenant", "create", name, "--require-label", "owner").stdout
    assert shown.splitlines()[-1].split(None, 1) == [f"{name}.a", "lacks the label owner"]
    shown = qkms("tenant", "update", name, "--max-rotation-period", "30d", "--json").stdout
    assert json.loads(shown)["broken_rules"] == {
        f"{name}.a": ["lacks the label owner", "does not rotate"],
        f"{name}.b": ["rotates only every 90 days"],
    }


def test_a_period_that_would_surprise_verifiers_needs_a_lead_time_or_yes(kms, qkms, name, monkeypatch):
    class Later(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + 40 * DAY

    monkeypatch.setattr("qkms_client.cli.commands.keys.settings.datetime", Later)
    for key_id in (f"{name}.a", f"{name}.b"):
        kms.create_key(key_id, algorithm="ML_DSA_44")
    update = ("keys", "update", f"{name}.a", "--rotation-period")
    assert "verifiers reject its signatures" in qkms(*update, "30d", code=2).stderr
    assert kms.get_key(f"{name}.a").rotation_period is None
    assert not qkms(*update, "50d").stderr
    assert "begins its next rotation at once" in qkms(*update, "30d", "--lead-time", "15m").stderr
    qkms("keys", "update", f"{name}.b", "--rotation-period", "30d", "--yes")


def test_who_may_has_the_configuration_roles_grants_and_denials(kms, qkms, name, monkeypatch):
    service = f"spiffe://qkms.dev/service/{name}"
    kms.create_key(name)
    kms.create_policy(name, [Rule(("crypto.*",), keys=(name,), context_keys=("tenant",))])
    kms.create_policy(f"{name}-no", [Rule(("crypto.decrypt",), keys=(name,), allow=False)])
    kms.create_role(name, principals=[f"{service}*", f"{service}-batch"], policies=[name])
    kms.create_role(f"{name}-no", principals=[f"{service}-batch"], policies=[f"{name}-no"])
    grant = kms.create_grant(REPORT, actions=["crypto.decrypt"], keys=[name], ttl=DAY)
    found = kms.list_permissions(action="crypto.decrypt", key=name)
    assert {(each.principal, each.allow, each.rule) for each in found.permissions} == {
        ("spiffe://qkms.dev/operator/memory-server", True, "configuration/rules/1"),
        (OPERATOR, True, "configuration/rules/0"),
        (REPORT, True, grant.name),
        (f"{service}*", True, f"roles/{name}/policies/{name}/rules/0"),
        (f"{service}-batch", False, f"roles/{name}-no/policies/{name}-no/rules/0"),
    }
    monkeypatch.setattr("qkms_node.service.access.explanations.PAGE_SOURCES", 1)
    assert kms.list_permissions(action="crypto.decrypt", key=name) == found
    assert "context tenant" in qkms("policy", "explain", "*", "crypto.decrypt", name).stdout
    own = qkms("policy", "explain", name, "*", "*")
    assert f"roles/{name}/policies/{name}/rules/0" in own.stdout
    assert f"{name} stands for {service}" in own.stderr
    assert qkms("policy", "explain", name, "crypto.decrypt", name, "--context-key", "tenant").stdout.startswith(
        "allowed"
    )


def test_listing_all_principals_needs_the_permission_to_list_roles(server, kms, name):
    kms.create_policy(name, [Rule(("policies.explain",))])
    kms.create_role(name, principals=["spiffe://qkms.dev/service/payments"], policies=[name])
    with Client(server.profile("payments")) as service:
        assert service.list_permissions(OPERATOR).permissions
        with pytest.raises(errors.PermissionDenied, match=r"roles\.list"):
            service.list_permissions()


def test_a_label_with_a_comma_does_not_read_as_two():
    key = SimpleNamespace(labels={"a": "1,b=2", "c": "3"})
    assert COLUMNS["labels"](key) == 'a="1,b=2",c=3'
