"""Required claims, and principals from templates."""

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from qkms.access_patterns import check_principal
from qkms.tls.node_identity import NODE
from qkms_node.access.claims import ClaimRefused, check_template, render_principal, require_claims

SERVICE = "spiffe://qkms.dev/service/"
CLAIMS = {
    "sub": "system:serviceaccount:shop:web",
    "repository": "acme/shop",
    "kubernetes.io": {"namespace": "shop"},
    "https://example.org/team": {"a/b~": "blue"},
    "groups": ["dev", "ops"],
    "protected": True,
    "run": 7,
    "nothing": None,
}
texts = st.text("ab/.%2F* ", max_size=5) | st.text(max_size=3)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("fixed", "fixed"),
        ("{sub}", "system:serviceaccount:shop:web"),
        ("{/kubernetes.io/namespace}/ci-{repository}/x", "shop/ci-acme/shop/x"),
        ("{repository}/{run}", "acme%2Fshop/7"),
        ("{/https:~1~1example.org~1team/a~1b~0}", "blue"),
    ],
)
def test_a_template_takes_claims(path, expected):
    assert check_template(SERVICE + path, "qkms.dev") == ""
    assert render_principal(SERVICE + path, CLAIMS) == SERVICE + expected


@pytest.mark.parametrize(
    "template",
    [
        *("spiffe://qkms.dev/node/{sub}", "spiffe://qkms.dev/operator/a", "spiffe://other/service/a", "{sub}"),
        *("spiffe://qkms.dev/{sub}", "spiffe://qkms.dev/service{sub}", SERVICE + "a" * 256),
        *(SERVICE + path for path in ("", "a/", "../node/a", "{a}-{b}", "{a}{b}", "{}", "{a", "a*", "a\0", "a\n")),
    ],
    ids=lambda template: ascii(template[:50]),
)
def test_a_template_names_only_services_and_is_unambiguous(template):
    assert check_template(template, "qkms.dev")


@pytest.mark.parametrize("value", ["", "..", "../node/a", "a//b", "a/", None, ["a"], {}, 1.5, "a" * 250])
def test_a_claim_that_is_no_name_is_refused(value):
    with pytest.raises(ClaimRefused):
        render_principal(SERVICE + "{sub}", {"sub": value})


@given(st.tuples(texts, texts), st.tuples(texts, texts))
def test_different_claims_give_different_principals_of_services(one, other):
    try:
        names = [
            render_principal(SERVICE + "{a}/{b}", dict(zip("ab", each, strict=True))) for each in (one, other)
        ]
    except ClaimRefused:
        return
    assert not NODE.fullmatch(names[0])
    assert "*" not in names[0]
    assert names[0].isascii()
    assume(one != other)
    assert names[0] != names[1]


def test_a_role_can_name_an_encoded_principal():
    assert check_principal(render_principal(SERVICE + "{sub}", {"sub": "repo:a/b:environment:my env@2"})) == ""


def test_every_required_claim_must_match_one_of_its_patterns():
    required = {"repository": ("other/*", "acme/*"), "groups": ("ops",), "protected": ("true",), "run": ("7",)}
    require_claims(required, CLAIMS)
    for name, pattern in (("repository", "acme"), ("groups", "dev,ops"), ("nothing", "*"), ("kubernetes.io", "*")):
        with pytest.raises(ClaimRefused, match=f"claim {name} has none"):
            require_claims(required | {name: (pattern,)}, CLAIMS)
    for name in ("missing", "/sub/deeper", "/kubernetes.io/pod"):
        with pytest.raises(ClaimRefused, match="lacks"):
            require_claims({name: ("*",)}, CLAIMS)
