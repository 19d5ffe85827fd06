"""`qkms apply` and its methods in the SDK, at a node in memory."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from foreign_keys.issuers import Issuer
from one_node.access_node import name as name
from one_node.access_node import server as server
from qkms_client import Rule
from qkms_client.cli.main import main
from qkms_client.errors import EtagMismatch, PermissionDenied, SetupInvalid
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node

PREFIX = 'prefix = "NN"\n'
KEY = '[keys."NN.cards"]\nrotation_period = "90d"\nlabels = { owner = "Zoë \\U0001F600" }\n'
POLICY = '[[policies.NN.rules]]\nactions = ["crypto.*"]\nkeys = ["NN.*"]\n'
ROLE = '[roles.NN]\nprincipals = ["service/NN"]\npolicies = ["NN"]\n'
BASIC = PREFIX + KEY + POLICY + ROLE
ISSUER = 'url = "https://ci.invalid"\naudience = "qkms"\nclaims = { "/a.b/c" = ["y", "x"], sub = "z" }\n'
FULL = f"""{BASIC}
[[policies.NN.rules]]
effect = "deny"
actions = ["crypto.decrypt"]
keys = ["NN.Secret"]
[[policies.NN.rules]]
actions = ["crypto.encrypt", "crypto.encrypt"]
keys = ["*"]
own_keys = true
creators = ["service/b", "service/a"]
context_keys = ["z", "a"]
grades = ["qkd+pqc", "pqc"]
per_minute = 60
burst = 5
[tenants.NN]
max_keys = 9
principals = ["service/NN"]
max_rotation_period = "1y"
required_labels = ["owner"]
[keys."NN.sign"]
algorithm = "ed25519"
rotation_period = "30d"
lead_time = "15m"
max_staleness = 0
labels = {{ owner = "a" }}
deletion_protection = true
no_version = true
[issuers.NN]
{ISSUER}principal = "service/NN/ci/{{sub}}"
jwks = "keys.json"
"""


@pytest.fixture
def write(tmp_path, name):
    (tmp_path / "keys.json").write_text(json.dumps(Issuer().jwk))

    def write(text, encoding="utf-8", file="setup.toml", *, is_export=False):
        # An export has random base64, in which the placeholder may occur.
        (tmp_path / file).write_bytes((text if is_export else text.replace("NN", name)).encode(encoding))
        return str(tmp_path / file)

    return write


@pytest.fixture
def apply(server, tmp_path, monkeypatch):
    def run(*arguments, code=0, answer=None, caller="operator"):
        profile = write_profile(server.profile(caller), tmp_path / "profile.toml")
        for module in ("asking.confirmation", "commands.access.apply"):
            monkeypatch.setattr(f"qkms_client.cli.{module}.is_interactive", lambda: answer is not None)
        done = CliRunner().invoke(main, ["apply", *arguments], input=answer, env={"QKMS_PROFILE": str(profile)})
        assert done.exit_code == code, done.output
        return done

    return run


@pytest.fixture
def admin(server):
    with server.client("operator") as client:
        yield client


def test_a_second_run_and_an_export_change_nothing(apply, write, admin, name):
    apply(write(FULL), "--dry-run", code=10)
    apply(write(FULL), "--yes")
    assert apply(write(FULL), "--dry-run").stdout == "Nothing differs.\n"
    exported = apply("--export", name).stdout
    assert "spiffe" not in exported
    assert not admin.apply_setup(write(exported, "utf-16", is_export=True)).steps


def test_every_kind_of_record_is_updated(apply, write, server, name):
    apply(write(FULL), "--yes")
    ca = server.profile("operator").ca.as_posix()
    changed = FULL.replace('jwks = "keys.json"', f'ca = "{ca}"').replace('max_rotation_period = "1y"', "")
    changed = changed.replace('rotation_period = "90d"', "allow_leases = true").replace("burst = 5", "burst = 6")
    plan = json.loads(apply(write(changed), "--yes", "--json").stdout)
    widening = [each["name"].partition("/")[0] for each in plan["changes"] if each["widenings"]]
    assert widening == ["tenants", "keys", "policies", "issuers"]
    apply(write(changed), "--dry-run")
    apply(write(apply("--export", name).stdout, is_export=True), "--dry-run")
    apply(write(FULL), "--yes")
    apply(write(FULL), "--dry-run")


def test_only_a_widening_needs_yes_in_a_script_and_a_terminal_always_asks(apply, write, name):
    apply(write(PREFIX + KEY), answer="n\n", code=2)
    apply(write(PREFIX + KEY))
    refused = apply(write(BASIC), code=2)
    assert f"! gives policies/{name} to spiffe://qkms.dev/service/{name}" in refused.stdout
    assert "2 to create" in apply(write(BASIC), answer="y\n").stdout


def test_a_setting_that_the_file_leaves_out_is_lost_only_with_consent(apply, write, admin, name):
    admin.create_key(f"{name}.index", algorithm="HMAC_SHA256", allow_older_versions=True)
    index = PREFIX + '[keys."NN.index"]\nalgorithm = "HMAC_SHA256"\n'
    assert "! loses allow_older_versions, which the file leaves out" in apply(write(index), code=2).stdout
    apply(write(index + "allow_older_versions = false"))


def test_an_export_lets_no_other_cluster_generate_an_imported_secret(apply, write, admin, name):
    key = admin.create_key(f"{name}.partner", algorithm="HMAC_SHA256", skip_initial_version=True)
    imported = admin.import_version(key, bytes(range(32)))
    admin.validate_version(imported)
    admin.activate_version(imported)
    exported = apply("--export", name).stdout
    assert "no_version = true" in exported
    apply(write(exported, is_export=True), "--dry-run")


def test_a_role_that_leaves_the_file_loses_its_access_and_a_key_stays(apply, write, admin, server, name):
    apply(write(BASIC), "--yes")
    other = admin.create_policy(f"{name}-eu", [Rule(("crypto.random",))])
    with server.client(name) as service:
        encrypted = service.encrypt(f"{name}.cards", b"4111")
        assert f"note: keys/{name}.cards is not in the file" in apply(write(PREFIX), "--yes").stdout
        with pytest.raises(PermissionDenied):
            service.decrypt(f"{name}.cards", encrypted)
    assert admin.decrypt(f"{name}.cards", encrypted).plaintext == b"4111"
    assert admin.get_policy(other) == other


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_a_file_from_windows_gives_the_same_plan(admin, write, encoding):
    assert admin.plan_setup(write(FULL.replace("\n", "\r\n"), encoding)) == admin.plan_setup(write(FULL))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "prefix: is missing"),
        ('prefix = ""', "prefix: must be"),
        ("prefix = \u201cNN\u201d", "typographic quotes"),
        (BASIC + "#" * 2**22, "larger than the limit of 4 MiB"),
        (BASIC + "[key.a]", "unknown section key"),
        (BASIC + "[keys.NN.b]", "keys/NN: unknown field b; put a name with a dot in quotes"),
        (BASIC + "[keys.NN]\nrotation_period = 90", "keys/NN: rotation_period: must be a string with a unit"),
        (BASIC + "[keys.NN]\nallow_lease = true", "did you mean allow_leases?"),
        (BASIC + ROLE.replace("roles.NN", "roles.NN-eu"), "roles/NN-eu: is outside the prefix"),
        (BASIC.replace('keys = ["NN.*"]', ""), "policies/NN: rules[0].keys: is missing"),
        (BASIC.replace("crypto.*", "crypto.decrpyt"), "did you mean 'crypto.decrypt'?"),
        (PREFIX + KEY + ROLE, "roles/NN: policies: policies/NN is not in the file"),
        (BASIC + '[tenants.NN]\nrequired_labels = ["team"]', "keys/NN.cards: labels: lacks team"),
        (BASIC + '[tenants.NN]\nmax_rotation_period = "30d"', "keys/NN.cards: rotation_period: tenants/NN"),
        (FULL.replace("keys.json", "lost.json"), "issuers/NN: jwks: lost.json: cannot be read"),
    ],
    ids=lambda each: each[-30:],
)
def test_an_invalid_file_is_refused_before_any_write(apply, write, admin, name, text, problem):
    refused = apply(path := write(text), "--yes", code=2)
    assert f"{path}: " in refused.stderr
    assert problem.replace("NN", name) in refused.stderr
    with pytest.raises(SetupInvalid, match="nothing that you may list"):
        admin.export_setup(name)


def test_impossible_changes_are_refused(admin, write, name):
    admin.apply_setup(write(BASIC), may_widen=True)
    with pytest.raises(SetupInvalid, match='algorithm: cannot be changed; write "AES_256_GCM"'):
        admin.plan_setup(write(PREFIX + KEY + 'algorithm = "ED25519"'))
    with pytest.raises(SetupInvalid, match=r"is also in .*setup\.toml"):
        admin.plan_setup([write(BASIC), write(PREFIX + KEY, file="other.toml")])
    admin.create_role(f"other-{name}", principals=["a"], policies=[name])
    with pytest.raises(SetupInvalid, match=f"cannot be deleted while roles/other-{name} uses it"):
        admin.plan_setup(write(PREFIX))
    admin.erase_key(f"{name}.cards")
    with pytest.raises(SetupInvalid, match="awaits its erasure"):
        admin.plan_setup(write(BASIC))


def test_a_plan_does_not_overwrite_a_later_change(admin, write, name):
    admin.apply_setup(write(BASIC), may_widen=True)
    plan = admin.plan_setup(write(BASIC.replace("crypto.*", "crypto.encrypt")))
    admin.update_policy(name, [Rule(("crypto.random",))])
    with pytest.raises(EtagMismatch):
        admin.apply_setup(plan)


def test_a_run_that_the_cluster_stops_says_where_and_is_finished_by_the_next(apply, write, name):
    text = BASIC + '[keys."NN.more"]\n[tenants.NN]\nmax_keys = '
    stopped = apply(write(text + "1"), "--yes", code=7)
    assert f"create keys/{name}.more, after 4 of 5" in stopped.stderr
    assert "1 to create, 1 to update" in apply(write(text + "2"), "--yes").stdout


def test_temporary_denies_are_gone_after_an_interrupted_run(admin, write, name):
    admin.apply_setup(write(FULL), may_widen=True)
    changed = write(FULL.replace("NN.Secret", "NN.b").replace('["service/NN"]\npol', '["service/*"]\npol'))

    def interrupt(step):
        if step.name == f"policies/{name}":
            raise TimeoutError

    with pytest.raises(TimeoutError):
        admin.apply_setup(changed, may_widen=True, on_step=interrupt)
    assert "apply-1" in admin.export_setup(name)
    admin.apply_setup(changed, may_widen=True)
    assert "apply-" not in admin.export_setup(name)


def test_the_manager_of_one_tenant_applies_its_keys(apply, write, admin, name):
    admin.create_policy(f"m-{name}", [Rule(("keys.*",), (f"{name}.*",))])
    admin.create_role(f"m-{name}", principals=[f"spiffe://qkms.dev/service/{name}"], policies=[f"m-{name}"])
    assert "you may not list policies and roles" in apply(write(PREFIX + KEY), caller=name).stdout
    apply(write(apply("--export", name, caller=name).stdout, is_export=True), "--dry-run", caller=name)
    apply(write(BASIC), "--yes", caller=name, code=3)


async def test_the_asyncio_client_widens_only_with_consent(server, write):
    async with server.async_client("operator") as admin:
        with pytest.raises(SetupInvalid, match="may_widen=True"):
            await admin.apply_setup(Path(write(BASIC)))
        assert len((await admin.apply_setup(write(BASIC), may_widen=True)).changes) == 3


def test_the_guide_shows_the_example_and_its_output(apply):
    root = Path(__file__).parents[4]
    example = root / "examples/shop/setup.toml"
    page = (root / "docs/develop/setup.md").read_text()
    assert example.read_text() in page
    assert apply(str(example), "--yes").stdout in page


def test_a_file_without_policies_and_roles_deletes_none_without_consent(server, write):
    with server.client("operator") as admin:
        admin.apply_setup(write(BASIC), may_widen=True)
        with pytest.raises(SetupInvalid, match="is deleted only because the prefix owns it"):
            admin.apply_setup(write(PREFIX + KEY))
        with pytest.raises(SetupInvalid, match="no longer rotates"):
            admin.apply_setup(write(BASIC.replace('rotation_period = "90d"', "")))
        (created,) = admin.plan_setup(write(BASIC + '[keys."NN.plain"]')).changes
        assert created.lines == ()


def test_a_run_that_would_delete_the_callers_own_role_is_refused(server, write, name):
    managing = POLICY.replace('"crypto.*"', '"roles.*", "policies.*"').replace('keys = ["NN.*"]', "")
    with server.client("operator") as admin, server.client(name) as job:
        admin.apply_setup(write(PREFIX + managing + ROLE), may_widen=True)
        with pytest.raises(SetupInvalid, match="your own permission"):
            job.apply_setup(write(PREFIX + managing), may_widen=True)
