"""The command line, the SDK and the node each refuse rules that would deny nothing."""

import json
from copy import deepcopy
from datetime import timedelta
from uuid import uuid4

import grpc
import pytest
from click.testing import CliRunner

from one_node.access_node import REPORT, name, server
from qkms.v1 import policy_pb2 as pb
from qkms.v1.policy_pb2_grpc import PolicyServiceStub
from qkms_client import Rule
from qkms_client.cli.main import main
from qkms_client.errors import InvalidField
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node

__all__ = ["name", "server"]

ALLOW = '[[rules]]\nactions = ["crypto.*"]\nkeys = ["*"]\n'
HOUR = timedelta(hours=1)


@pytest.fixture(scope="module")
def sdk(server):
    with server.client("operator") as client:
        yield client


@pytest.fixture(scope="module")
def stub(server):
    profile = server.profile("operator")
    files = (path.read_bytes() for path in (profile.ca, profile.private_key, profile.certificate))
    with grpc.secure_channel(server.address, grpc.ssl_channel_credentials(*files)) as channel:
        yield PolicyServiceStub(channel)


@pytest.fixture
def qkms(server, tmp_path):
    env = {"QKMS_PROFILE": str(write_profile(server.profile("operator"), tmp_path / "profile.toml"))}
    return lambda line, stdin=None: CliRunner().invoke(main, line, input=stdin, env=env)


def refuse_in_sdk(call, *arguments, **options):
    with pytest.raises(InvalidField) as refused:
        call(*arguments, **options)
    assert refused.value.endpoint is None, "an older node would have accepted it"
    return refused.value.message


def refuse_at_node(stub, method, **fields):
    with pytest.raises(grpc.RpcError) as refused:
        getattr(stub, method)(getattr(pb, f"{method}Request")(request_id=str(uuid4()), **fields))
    assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    return refused.value.details()


@pytest.mark.parametrize(
    ("action", "key", "advice"),
    [
        ("crypto.decrypt", "keys/payments", "did you mean 'payments'?"),
        ("crypto.decrypt", "payments,orders", "did you mean 'payments' and 'orders'"),
        ("crypto.decrypt", "transit:payments", "did you mean 'payments'?"),
        ("crypto.decrypt", "team/Payments", "did you mean 'team:Payments'?"),
        ("decrypt", "*", "did you mean 'crypto.decrypt'?"),
        ("crypto.decrpyt", "*", "did you mean 'crypto.decrypt'?"),
        ("backup.save", "payments", "keys '*'"),
    ],
)
def test_ineffective_deny_is_refused(qkms, sdk, stub, name, action, key, advice):
    result = qkms(f"policy create {name} --deny {action} --key {key}")
    assert (result.exit_code, advice in result.stderr) == (3, True)
    for call in (sdk.create_policy, sdk.update_policy):
        assert advice in refuse_in_sdk(call, name, [Rule((action,), (key,), allow=False)])
    rules = [pb.Rule(effect=pb.DENY, actions=[action], keys=[key])]
    assert advice in refuse_at_node(stub, "CreatePolicy", policy_id=name, rules=rules)


@pytest.mark.parametrize("end", " \r/")
def test_mistyped_principal_is_refused(qkms, sdk, stub, end):
    typed = REPORT + end
    for message in (
        qkms(["policy", "explain", typed, "keys.list"]).stderr,
        refuse_in_sdk(sdk.create_role, "r", principals=[typed], policies=["p"]),
        refuse_in_sdk(sdk.update_tenant, "t", principals=[typed]),
        refuse_in_sdk(sdk.create_grant, typed, actions=["keys.get"], keys=["k"], ttl=HOUR),
        refuse_in_sdk(sdk.create_token, typed, ttl=HOUR),
        refuse_at_node(stub, "CreateRole", role_id="r", principals=[typed]),
        refuse_at_node(stub, "CreateTenant", tenant_id="t", principals=[typed]),
        refuse_at_node(stub, "CreateGrant", grant_id=str(uuid4()), grantee=typed),
        refuse_at_node(stub, "CreateToken", token_hash=bytes(32), principal=typed),
    ):
        assert f"did you mean {REPORT!r}?" in message


def test_empty_keys_do_not_mean_all_in_the_sdk(sdk, name):
    assert "keys: is empty" in refuse_in_sdk(sdk.create_policy, name, [Rule(("*",), ())])


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        (f'{ALLOW}[[rule]]\neffect = "deny"\nactions = ["*"]', "'rule' is outside [[rules]]; write each"),
        (f'{ALLOW}own_keys = "true"', "must be true or false"),
        (ALLOW.replace('["*"]', "[]"), "keys: is empty"),
        (f'effect = "deny"\n{ALLOW}', "move it into each rule"),
        (f'description = "x"\n{ALLOW}', "--description"),
    ],
)
def test_nothing_in_a_file_is_dropped(qkms, name, text, advice):
    result = qkms(f"policy create {name} --file -", text)
    assert (result.exit_code, advice in result.stderr) == (2, True)


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("policy create {} --file a --file b", 2, "only once"),
        ("policy create {} --allow keys.get --allow crypto.random --key a", 0, "'crypto.random' matches nothing"),
        (
            "policy create {} --key * --allow crypto.* --key a --deny crypto.sign --key b",
            2,
            "to which of them each --key belongs",
        ),
        ("policy create {} --key * --allow crypto.* --context-key tenant=a", 0, "is one context key"),
        ("policy create {} --key * --allow crypto.* --allow sessions.* --own-keys", 0, "nothing on own keys"),
        ("policy create {} --deny crypto.* --own-keys", 2, "--own-keys needs --allow"),
        ("policy create {} --key * --allow crypto.* --creator a", 2, "--creator needs --own-keys"),
        (
            "policy create {} --key * --allow crypto.* --own-keys --creator a/",
            3,
            "--creator: 'a/' matches no principal",
        ),
        ("tenant create {} --principal a,b", 0, "is one principal"),
        ("tenant create {} --principal service/a", 0, "only a common name"),
        ("tenant create {} --max-sessions 1", 0, "limits nothing"),
        ("grant create a --action crypto.decrpyt --key {} --ttl 1h", 3, "did you mean 'crypto.decrypt'?"),
        ("grant create a --action crypto.random --key {} --ttl 1h", 3, "not an action on a key"),
        ("policy explain a crypto.decrpyt {}", 3, "did you mean 'crypto.decrypt'?"),
        ("policy explain a northbound.draw {}", 3, "saePairs/MASTER/SLAVE"),
    ],
)
def test_doubtful_input_is_reported(qkms, name, line, code, message):
    result = qkms(line.format(name))
    assert (result.exit_code, message in result.stderr) == (code, True)


def test_own_keys_from_options_and_from_a_file(qkms, sdk, name):
    shown = qkms(f"policy create {name} --key * --allow crypto.* --own-keys --creator db-*").stdout
    assert "own keys; also those of db-*" in shown
    rules = sdk.get_policy(name).rules
    qkms(f"policy update {name} --key * --allow keys.get")
    qkms(
        f"policy update {name} --file -", '[[rules]]\nactions = ["crypto.*"]\nown_keys = true\ncreators = ["db-*"]'
    )
    assert (
        sdk.get_policy(name).rules
        == rules
        == (Rule(("crypto.*",), keys=("*",), own_keys=True, creators=("db-*",)),)
    )


def test_explain_decides_as_the_call_would(sdk, name):
    sdk.create_policy(
        name, [Rule(("backup.*", "northbound.*"), keys=("*",)), Rule(("*",), ("k", "saePairs/a/b"), allow=False)]
    )
    sdk.create_role(name, principals=[name], policies=[name])
    assert sdk.explain_policy(name, "backup.save", "k").allowed, "a deny on a key does not stop a backup"
    assert sdk.explain_policy(name, "certificates.renew").allowed
    assert sdk.explain_policy(name, "northbound.draw", "saePairs/a/c").allowed
    assert not sdk.explain_policy(name, "northbound.draw", "saePairs/a/b").allowed


def test_actions_are_listed_without_a_profile():
    listed = json.loads(CliRunner().invoke(main, "policy actions --json").stdout)
    assert {"action": "crypto.decrypt", "resource": "key"} in listed


@pytest.mark.parametrize("action", ["crypto.decrypt", "crypto.*", "*", "northbound.draw", "partners.use"])
def test_an_allow_of_an_action_on_keys_must_name_its_keys(qkms, sdk, stub, name, action):
    assert "--key is missing" in qkms(f"policy create {name} --allow {action}").stderr
    from_file = qkms(f"policy create {name} --file -", f'[[rules]]\nactions = ["{action}"]\n')
    assert "rules[0].keys: is missing" in from_file.stderr
    assert "'*' for all" in refuse_in_sdk(sdk.create_policy, name, [Rule((action,))])
    assert "'*' for all" in refuse_in_sdk(sdk.create_policy, name, [deepcopy(Rule((action,)))])
    rules = [pb.Rule(effect=pb.ALLOW, actions=[action])]
    assert "'*' for all" in refuse_at_node(stub, "CreatePolicy", policy_id=name, rules=rules)
    assert sdk.create_policy(name, [Rule((action,), ("*",))]).rules[0].keys == ("*",)


def test_a_deny_and_an_allow_without_keys_may_omit_them(qkms, sdk, name):
    assert qkms(f"policy create {name} --allow sessions.* --deny crypto.decrypt").exit_code == 0
    assert [rule.keys for rule in sdk.get_policy(name).rules] == [("*",), ("*",)]
