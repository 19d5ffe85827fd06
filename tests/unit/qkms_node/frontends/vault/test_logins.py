"""Logins with JSON Web Tokens through Vault's API, at a node that cannot sign certificates."""

import asyncio
import json
import time

import hvac
import pytest

from foreign_keys.issuers import PRINCIPAL, Issuer
from ledgers.ledger_world import request
from one_node.local_node import ALICE
from one_node.outdated_ledger import lag
from protocols.frontend_node import frontend_node
from qkms_client import CertificateSelector, Rule
from qkms_node.config import sections
from qkms_node.frontends.vault.logins import MAX_BODY
from qkms_node.ledger import commands as c
from qkms_node.ledger.issuers.records import IssuerSettings
from qkms_node.service.access.tokens import Tokens

pytestmark = [pytest.mark.node, pytest.mark.slow]

ISSUER = Issuer()


@pytest.fixture
async def front(tmp_path):
    async with frontend_node(
        tmp_path, (sections.Rule(principals=(ALICE.uri, PRINCIPAL), actions=("*",), keys=("*",)),)
    ) as made:
        await made.admin.create_issuer("ci", **ISSUER.settings())
        yield made


async def post(front, path, token="", **body):
    return await front.plain.post(front.url("vault", f"v1/{path}"), json=body, headers={"X-Vault-Token": token})


async def log_in(front, **claims):
    response = await post(front, "auth/jwt/login", jwt=ISSUER.token(**claims))
    assert response.status_code == 200, response.text
    return response.json()["auth"]["client_token"]


async def create_child(front, token):
    return (await post(front, "auth/token/create", token, ttl="24h")).json()["auth"]["client_token"]


async def works(front, token):
    return {200: True, 403: False}[(await post(front, "transit/random", token)).status_code]


def read_audit(front):
    files = sorted((front.node.config.node.data_dir / "audit").glob("*.jsonl"))
    return "".join(path.read_text() for path in files)


def count(front):
    with front.node.node.base.store.view() as state:
        return len(state.tokens), len(state.requests), state.revision


async def test_hvac_logs_in_by_both_methods_at_any_mount(front):
    def use():
        ca = str(front.node.authority.certificate_path)
        client = hvac.Client(front.url("vault", ""), token="an expired token", verify=ca)
        for log_in in (
            lambda: client.auth.jwt.jwt_login("ci", ISSUER.token()),
            lambda: client.auth.jwt.jwt_login(None, ISSUER.token() + "\n", path="github"),
            lambda: client.auth.kubernetes.login("ci", ISSUER.token()),
            lambda: client.auth.kubernetes.login("ci", ISSUER.token(), mount_point="k8s/prod"),
        ):
            auth = log_in()["auth"]
            assert auth["metadata"] == {"role": "ci", "principal": PRINCIPAL}
            assert (auth["renewable"], auth["orphan"]) == (True, True)
            assert 3_570 < auth["lease_duration"] <= 3_600
            assert client.auth.token.lookup_self()["data"]["accessor"] == auth["accessor"]
            client.secrets.transit.encrypt_data("orders", "aGk=")
        assert client.auth.token.lookup_self()["data"]["path"] == "auth/jwt/login"
        assert {"jwt/", "kubernetes/"} <= client.sys.list_auth_methods().keys()
        with pytest.raises(hvac.exceptions.InvalidRequest, match="auth/kubernetes/login"):
            client.auth.approle.login("role", "secret")

    await asyncio.to_thread(use)


async def test_a_client_certificate_does_not_name_the_principal(front):
    response = await front.vault("auth/jwt/login", jwt=ISSUER.token())
    assert response.json()["auth"]["metadata"]["principal"] == PRINCIPAL


async def test_role_chooses_between_issuers(front):
    await front.admin.create_issuer("other", **ISSUER.settings(principal="spiffe://qkms.dev/service/other/{sub}"))
    assert "several issuers accept it" in (await post(front, "auth/jwt/login", jwt=ISSUER.token())).text
    auth = (await post(front, "auth/jwt/login", jwt=ISSUER.token(), role="other")).json()["auth"]
    assert auth["metadata"] == {"role": "other", "principal": "spiffe://qkms.dev/service/other/shop"}


async def test_refusals_have_the_status_of_vault_change_nothing_and_quote_no_token(front, capfd, caplog):
    before = count(front)[0]
    good = Issuer(algorithm="EdDSA").token({"kid": None}, jti=None, iat=None, sub=None)
    for body, words in (
        ({"jwt": ISSUER.token(exp=time.time() - 1)}, "it expired"),
        ({"jwt": ISSUER.token(aud="vault")}, "its audience"),
        ({"jwt": ISSUER.token(iss="https://other.invalid")}, "is not registered"),
        ({"jwt": ISSUER.token().rpartition(".")[0] + "."}, "not signed"),
        ({"jwt": Issuer().token()}, "no key of its issuer"),
        ({"jwt": ISSUER.token(), "role": "billing"}, "the role is the issuer's id"),
    ):
        for mount, status in (("jwt", 400), ("kubernetes", 403)):
            response = await post(front, f"auth/{mount}/login", **body)
            assert (response.status_code, words in response.text) == (status, True), response.text
            assert body["jwt"].split(".")[1] not in response.text + read_audit(front)
    for body in ({"jwt": "ci", "role": good}, {"jwt": [good]}, {"role": good}):
        response = await post(front, "auth/jwt/login", **body)
        assert response.status_code == 400
        assert good.split(".")[1] not in "".join(
            (response.text, read_audit(front), caplog.text, *capfd.readouterr())
        )
    assert '"problem":"expired"' in read_audit(front)
    assert count(front)[0] == before


async def test_login_is_audited_and_not_remembered(front):
    jwt = ISSUER.token(jti="run-7")
    before = count(front)
    auth = (await post(front, "auth/kubernetes/login", role="ci", jwt=jwt)).json()["auth"]
    assert count(front)[:2] == (before[0] + 1, before[1])
    records = [json.loads(line) for line in read_audit(front).splitlines() if auth["accessor"] in line]
    [call] = [record for record in records if record.get("listener") == "vault"]
    assert (call["principal"], call["code"]) == (PRINCIPAL, "OK")
    assert call["metadata"].items() >= {"issuer": "ci", "sub": "shop", "jti": "run-7"}.items()
    assert jwt.rpartition(".")[2] not in read_audit(front)
    assert auth["client_token"] not in read_audit(front)


async def test_other_methods_name_the_supported_ones(front):
    logins = {f"{name}/login": {} for name in ("approle", "aws", "github", "kerberos", "my-certs")}
    logins |= {f"{name}/login/bob": {"password": "x"} for name in ("userpass", "ldap", "okta", "radius")}
    logins |= {f"{name}/login": {"jwt": ISSUER.token(), "role": "ci"} for name in ("gcp", "azure")}
    logins |= {"oidc/oidc/auth_url": {}, "saml/sso_service_url": {}}
    for path, body in logins.items():
        for token in ("", "wrong", front.token):
            response = await post(front, f"auth/{path}", token, **body)
            assert response.status_code == 400, path
            assert all(f"auth/{name}/login" in response.text for name in ("jwt", "kubernetes", "cert"))
    assert (await post(front, "auth/jwt/role/ci")).status_code == 403
    assert "`qkms issuer`" in (await post(front, "auth/jwt/role/ci", front.token)).text
    assert (await front.plain.get(front.url("vault", "v1/auth/jwt/login"))).status_code == 405


async def test_body_admits_the_largest_token_and_no_more(front):
    await log_in(front, groups="g" * 11_900)
    url = front.url("vault", "v1/auth/jwt/login")
    body = json.dumps({"jwt": ISSUER.token()}).encode()

    async def chunks(content):
        yield content

    for encode in (bytes, chunks):
        assert (await front.plain.post(url, content=encode(body.ljust(MAX_BODY)))).status_code == 200
        assert (await front.plain.post(url, content=encode(body.ljust(MAX_BODY + 1)))).status_code == 413
    assert (await post(front, "transit/random")).status_code == 403, "the connection has no identity"


async def test_neither_the_token_nor_its_child_administers_or_outlives_the_ttl(front):
    token = await log_in(front)
    end = (await post(front, "auth/token/lookup-self", token)).json()["data"]["expire_time"]
    for each in (token, await create_child(front, token)):
        assert await works(front, each)
        refused = await front.plain.request(
            "LIST", front.url("vault", "v1/auth/token/accessors"), headers={"X-Vault-Token": each}
        )
        assert (refused.status_code, "platform identity" in refused.text) == (403, True)
        assert (await post(front, "auth/token/create-orphan", each)).status_code == 403
        assert "maximum lifetime" in (await post(front, "auth/token/renew-self", each, increment="24h")).text
        assert (await post(front, "auth/token/lookup-self", each)).json()["data"]["expire_time"] == end


async def test_a_rule_can_deny_the_login(front):
    await front.admin.create_policy("no", [Rule(("auth.login",), allow=False)])
    await front.admin.create_role("no", principals=[PRINCIPAL], policies=["no"])
    assert (await post(front, "auth/jwt/login", jwt=ISSUER.token())).status_code == 403


ENDINGS = {
    "delete": lambda admin: admin.delete_issuer("ci"),
    "revoke_logins": lambda admin: admin.update_issuer("ci", revoke_logins=True),
    "principal": lambda admin: admin.revoke_certificates(CertificateSelector(principal=PRINCIPAL)),
}


@pytest.mark.parametrize("ending", ENDINGS)
async def test_token_and_child_end_even_if_a_restore_brings_them_back(front, ending):
    tokens = [token := await log_in(front), await create_child(front, token)]
    with front.node.node.base.store.view() as state:
        records = dict(state.tokens.items())
    await ENDINGS[ending](front.admin)
    assert count(front)[0] == len(records) - 2
    with front.node.node.base.store.view() as state:
        state.tokens.update(records)
    assert [await works(front, each) for each in tokens] == [False, False]
    if ending == "delete":
        await front.admin.create_issuer("ci", **ISSUER.settings())
    assert await works(front, await log_in(front))
    assert [await works(front, each) for each in tokens] == [False, False]


@pytest.mark.parametrize("ending", ENDINGS)
async def test_ledger_refuses_a_login_that_ended_after_its_verification(front, monkeypatch, ending):
    create = Tokens.create
    before = count(front)[0]

    async def create_late(*arguments):
        await ENDINGS[ending](front.admin)
        return await create(*arguments)

    monkeypatch.setattr(Tokens, "create", create_late)
    response = await post(front, "auth/jwt/login", jwt=ISSUER.token())
    assert (response.status_code, f"the login of {PRINCIPAL} has been revoked" in response.text) == (403, True)
    assert count(front)[0] == before


async def test_a_node_that_lags_behind_a_new_issuer_catches_up(front, monkeypatch):
    other = Issuer("https://new.invalid")
    settings = IssuerSettings(**other.settings(claims={"sub": ("*",)}), ttl_ms=60_000)
    lag(front.node, monkeypatch, c.CreateIssuer(request(), "new", settings))
    response = await post(front, "auth/jwt/login", role="new", jwt=other.token())
    assert 30 < response.json()["auth"]["lease_duration"] <= 60
