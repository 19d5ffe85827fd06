"""What the patterns of allows and denies mean for key ids with capitals and mounts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from frontend_node import frontend_node
from qkms_client import AuditChain, errors
from qkms_client import Rule as PolicyRule
from qkms_node.access.policy import Call, Rule, Rules, decide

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
    pair, action = "saePairs/sae:A/sae:b", "northbound.draw"
    assert is_allowed(pair, "saePairs/*", deny="saePairs/sae:a/*", action=action)
    assert not is_allowed(pair, "saePairs/*", deny="saePairs/sae:A/*", action=action)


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
