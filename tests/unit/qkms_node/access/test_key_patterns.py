"""What the patterns of allows and denies mean for key ids with capitals and mounts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from one_node.local_node import BOB
from protocols.frontend_node import frontend_node
from qkms_client import AuditChain, errors
from qkms_client import Rule as PolicyRule
from qkms_node.access.policy import Call, Rule, Rules, decide
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type

pytestmark = pytest.mark.node

LONGEST = "Team:" + "x" * 250


def is_allowed(key_id, allow="*", deny=None, action="crypto.decrypt"):
    denies = (Rule("deny", ("*",), ("*",), (deny,), allow=False),) if deny else ()
    return decide(Rules((Rule("allow", ("*",), ("*",), (allow,)), *denies)), Call("a", action, key_id)).allowed


@pytest.mark.parametrize(
    ("pattern", "reached"),
    [
        ("*", {"app", "App", "app:key", "app:prod:key", "apple:x.prod"}),
        ("app*", {"app"}),
        ("App", {"App"}),
        ("*.prod", set()),
        ("app:*", {"app:key", "app:prod:key"}),
        ("*:key", {"app:key", "app:prod:key"}),
    ],
)
def test_allow_reaches_a_mount_only_if_it_names_one(pattern, reached):
    ids = ("app", "App", "app:key", "app:prod:key", "apple:x.prod")
    assert {key_id for key_id in ids if is_allowed(key_id, pattern)} == reached


@given(st.text("aB:.", min_size=1, max_size=8), st.data())
def test_no_case_or_mount_gets_past_a_deny(key_id, data):
    start, end = sorted(data.draw(st.tuples(*[st.integers(0, len(key_id))] * 2)))
    assert not is_allowed(key_id, deny=f"{key_id[:start]}*{key_id[end:]}".swapcase())


def test_pairs_of_saes_keep_their_case_and_colons():
    pair = "saePairs/sae:A/sae:b"
    action = "northbound.draw"
    assert is_allowed(pair, "saePairs/*", deny="saePairs/sae:a/*", action=action)
    assert not is_allowed(pair, "saePairs/*", deny="saePairs/sae:A/*", action=action)


async def test_no_other_name_of_a_key_gets_past_a_deny(tmp_path):
    async with frontend_node(tmp_path) as front:
        await front.transit("keys/pay", exportable=True)
        await front.transit("keys/pay/config", deletion_allowed=True)
        assert (await front.vault("transit/keys/pay", "DELETE")).is_success
        [deleted] = (await front.vault("transit/deleted-keys", "LIST")).json()["data"]["keys"]
        await front.transit("keys/pay", exportable=True)

        async def attempt(name):
            responses = [
                await front.vault(f"transit/export/encryption-key/{name}", "GET"),
                await front.vault(f"transit/keys/{name}", "GET"),
                await front.xks(f"keys/{name}/metadata"),
            ]
            uid = Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, name)
            reasons = [
                await front.kmip.attempt((each, uid), caller=BOB)
                for each in (Operation.GET, Operation.GET_ATTRIBUTES)
            ]
            return [each.is_success for each in responses] + [each == [None] for each in reasons]

        assert all(await attempt("pay"))
        await front.admin.create_policy("p", [PolicyRule(("*",), ("pay",), allow=False)])
        await front.admin.create_role("r", principals=[BOB.uri], policies=["p"])
        for name in ("pay", "PAY", "%70ay", "transit:pay", ":pay", "keys/pay", "pay/versions/1", deleted):
            assert not any(await attempt(name)), name
        for verb, method in (("/recover", "POST"), ("", "DELETE")):
            assert (await front.vault(f"transit/deleted-keys/{deleted}{verb}", method)).status_code == 403
        assert (await front.vault("transit/deleted-keys", "LIST")).status_code == 404


async def test_policies_and_the_audit_log_name_every_key(tmp_path):
    async with frontend_node(tmp_path) as front:
        sdk = front.admin
        for key_id in (LONGEST, "payments", "Orders"):
            await sdk.create_key(key_id)
        await sdk.encrypt(LONGEST, b"x")
        records = [record async for record in sdk.query_audit(AuditChain.CALLS, resource=f"keys/{LONGEST}")]
        assert [record.method for record in records] == ["KeyService/CreateKey", "CryptoService/Encrypt"]

        rules = [PolicyRule(("crypto.*",), (LONGEST,), allow=False), PolicyRule(("*",), ("Pay*", "Orders", "New"))]
        policy = await sdk.create_policy("p", rules)
        await sdk.create_role("r", principals=["*"], policies=["p"])
        with pytest.raises(errors.PermissionDenied):
            await sdk.encrypt(LONGEST, b"x")
        [warning] = policy.warnings
        assert "did you mean 'pay*'" in warning
        assert warning in (await sdk.status()).warnings
        for create in (sdk.create_policy("P", rules), sdk.create_tenant("a:b")):
            with pytest.raises(errors.InvalidField, match="1 to 63"):
                await create
