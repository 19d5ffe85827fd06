"""Logins by token over real TLS: the certificate, the refusals, revocation and audit."""

import asyncio
import hmac
import json
import shutil
import ssl
import time
from contextlib import AsyncExitStack
from datetime import timedelta
from types import SimpleNamespace

import grpc
import httpx
import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_decode, base64url_encode
from msgspec.structs import replace

from basics.eventually import eventually
from basics.grpc_errors import refusal
from foreign_keys.issuers import (
    DISCOVERY,
    PRINCIPAL,
    Issuer,
    LoginNode,
    chain_pem,
    issuer_server,
    log_in,
    login_key,
    login_node,
    open_channel,
    signing_sections,
)
from one_node.enrolling_node import asking
from one_node.local_node import ANYTHING, local_node
from protocols.frontend_node import frontend_node
from qkms.serials import format_serial
from qkms.v1 import (
    cluster_pb2,
    cluster_pb2_grpc,
    crypto_pb2,
    crypto_pb2_grpc,
    enrol_pb2,
    enrol_pb2_grpc,
    key_pb2,
    key_pb2_grpc,
)
from qkms_client import CertificateSelector
from qkms_client.errors import QkmsError
from qkms_node.access.jwts import MAX_TRIED
from qkms_node.assembly import shared_channels, signers
from qkms_node.audit.refusals import ONE_BY_ONE
from qkms_node.config.sections import LimitsSection, Rule
from qkms_node.pki.csr import make_csr
from qkms_node.pki.logins import read_login

pytestmark = [pytest.mark.node, pytest.mark.slow]

ISSUER = Issuer()
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


@pytest.fixture
async def at(tmp_path):
    async with login_node(tmp_path) as started:
        await started.admin.create_issuer("ci", **ISSUER.settings())
        yield started


async def problem_of(call):
    status, info, message = await refusal(call)
    assert (status, info.reason) == (grpc.StatusCode.UNAUTHENTICATED, "LOGIN_REFUSED"), message
    return info.metadata["problem"], message


def call_over(channel):
    return cluster_pb2_grpc.ClusterServiceStub(channel).ListEndpoints(cluster_pb2.ListEndpointsRequest())


def serial_of(response):
    return format_serial(x509.load_der_x509_certificate(response.certificate).serial_number)


def assemble(header, signature=b"", **claims):
    parts = json.dumps(header).encode(), json.dumps(ISSUER.claims(**claims)).encode(), signature
    return b".".join(map(base64url_encode, parts)).decode()


def sign_with_public_key():
    """The confusion of algorithms: an HMAC under the issuer's public key."""
    secret = ISSUER.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    signed = assemble({"alg": "HS256", "kid": ISSUER.key_id})
    return signed + base64url_encode(hmac.digest(secret, signed[:-1].encode(), "sha256")).decode()


def flip_signature(token):
    """The other valid ECDSA signature of the same token."""
    signed, _, signature = token.rpartition(".")
    raw = base64url_decode(signature)
    return f"{signed}.{base64url_encode(raw[:32] + (P256_ORDER - int.from_bytes(raw[32:])).to_bytes(32)).decode()}"


async def test_login_issues_a_client_certificate_without_a_ledger_write(at):
    before = at.node.node.base.store.revision
    token = ISSUER.token(exp=time.time() + 30, jti="j1")
    with at.node.node.base.store.view() as state:
        generation = state.issuers["ci"].generation
    response = await at.log_in(f" {token}\n")

    assert (response.principal, response.issuer_id, response.cluster_id) == (PRINCIPAL, "ci", "test")
    assert [each.address for each in response.endpoints] == [at.node.address]
    assert response.ca_certificate == at.node.authority.certificate_path.read_bytes()
    leaf = x509.load_der_x509_certificate(response.certificate)
    assert list(leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value) == [
        x509.UniformResourceIdentifier(PRINCIPAL)
    ]
    usages = leaf.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [x509.ExtendedKeyUsageOID.CLIENT_AUTH]
    assert leaf.not_valid_after_utc - leaf.not_valid_before_utc == timedelta(minutes=65)
    assert read_login(response.certificate) == ("ci", generation)
    async with open_channel(at.node, response) as channel:
        await call_over(channel)
    await at.node.node.base.inventory.flush()
    with at.node.node.base.store.view() as state:
        assert PRINCIPAL not in state.certificates.by_principal
    assert at.node.node.base.store.revision - before <= 2  # the inventory's entries for the node and ALICE

    [record] = at.list_records()
    assert (record["principal"], record["resource"], record["code"]) == (PRINCIPAL, "issuers/ci", "OK")
    assert record["metadata"] == {"sub": "shop", "jti": "j1", "serial": serial_of(response)}


async def test_login_certificate_cannot_be_renewed_into_an_ordinary_one(at):
    response = await at.log_in(ISSUER.token())
    async with open_channel(at.node, response) as channel:
        request = enrol_pb2.RenewCertificateRequest(csr=login_key()[1], accepts_chain=True)
        _, info, message = await refusal(enrol_pb2_grpc.EnrolServiceStub(channel).RenewCertificate(request))
    assert (info.reason, "log in again" in message) == ("PERMISSION_DENIED", True)
    offline = x509.load_pem_x509_certificate(at.node.authority.authority.renew(chain_pem(response)))
    assert read_login(offline.public_bytes(Encoding.DER)) == read_login(response.certificate)


async def test_every_algorithm_logs_in_and_is_bound_to_its_key(at):
    for algorithm in ("RS256", "RS512", "PS256", "ES384", "ES512", "EdDSA"):
        issuer = Issuer(f"https://{algorithm}.invalid", algorithm)
        await at.admin.create_issuer(algorithm.lower(), **issuer.settings())
        assert (await at.log_in(issuer.token())).issuer_id == algorithm.lower()
        assert (await at.log_in(issuer.token({"kid": None}))).issuer_id == algorithm.lower()
    other = Issuer("https://RS256.invalid", "PS256")  # the same key
    assert (await problem_of(at.log_in(other.token({"kid": None}))))[0] == "key"

    pem = other.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    await at.admin.update_issuer("rs256", jwks=pem)  # has neither kid nor alg
    assert (await at.log_in(other.token())).issuer_id == "rs256"


async def test_bad_tokens_are_refused_with_their_reason_and_never_recorded(at, capfd):
    await at.admin.update_issuer("ci", claims={"sub": ["shop", "secret-*"], "/a/b": ["hidden"]})
    now = time.time()
    stranger = Issuer()
    good = {"a": {"b": "hidden"}}
    own_keys = {"jwk": stranger.jwk, "jku": "https://127.0.0.1:1/keys", "x5u": "https://127.0.0.1:1/x"}
    cases = [
        ("malformed", ""),
        ("malformed", "a.b.c"),
        ("malformed", ISSUER.token(padding="x" * 16_384)),
        ("malformed", assemble({"alg": "ES256", "crit": ["b64"], "b64": True}, b"x")),
        ("malformed", assemble({"alg": "ES256", "kid": 7}, b"x")),
        ("malformed", ISSUER.token(exp="never")),
        ("malformed", ISSUER.token(exp=float("nan"))),
        ("malformed", ISSUER.token(exp=now * 1000)),
        ("unsigned", assemble({"alg": "none"})),
        ("unsigned", assemble({"alg": "ES256", "kid": ISSUER.key_id})),
        ("algorithm", sign_with_public_key()),
        ("algorithm", assemble({"alg": ["ES256"]}, b"x")),
        ("expiry", ISSUER.token(exp=None)),
        ("expired", ISSUER.token(exp=now - 1)),
        ("early", ISSUER.token(nbf=now + 300)),
        ("early", ISSUER.token(iat=now + 300)),
        ("issuer", ISSUER.token(iss=ISSUER.url + "/")),
        ("issuer", ISSUER.token(iss=None)),
        ("key", stranger.token(own_keys, **good)),
        ("key", stranger.token(aud="other")),  # a forger learns nothing about audience or claims
        ("signature", stranger.token({"kid": ISSUER.key_id}, **good)),
        ("audience", ISSUER.token(aud=["qkms2", "other"], **good)),
        ("audience", ISSUER.token(aud=None, **good)),
        ("claims", ISSUER.token()),
        ("claims", ISSUER.token(sub="other", **good)),
    ]
    messages = []
    for expected, token in cases:
        problem, message = await problem_of(at.log_in(token))
        assert problem == expected, message
        messages.append(message)
    assert not [each for each in messages if "hidden" in each or "secret-" in each or "'qkms'" in each]
    assert (await problem_of(at.log_in(ISSUER.token(**good), issuer_id="other")))[0] == "issuer"
    short = jwt.encode({}, jwt.Key.load(ISSUER.key, "ES256"))
    messages.append((await refusal(at.log_in("", issuer_id=short)))[2])
    assert (await at.log_in(ISSUER.token(aud=["other", "qkms"], nbf=now + 30, **good))).principal == PRINCIPAL

    records = at.list_records()
    assert [each["metadata"]["problem"] for each in records[: len(cases)]] == [problem for problem, _ in cases]
    assert records[len(cases) - 1]["metadata"]["sub"] == "other"
    written = json.dumps([records, messages, *capfd.readouterr()])
    assert not [
        part for _, token in [*cases, ("", short)] for part in token.split(".") if part[20:] and part in written
    ]


async def test_refusals_of_signed_tokens_are_counted_like_others(at):
    token = ISSUER.token(aud="other", sub="é" * 1_000)
    await asyncio.gather(*(problem_of(at.log_in(token)) for _ in range(ONE_BY_ONE + 10)))
    records = at.list_records()
    assert (len(records), len(records[0]["metadata"]["sub"])) == (ONE_BY_ONE, 256)


async def test_bad_signing_request_is_refused(at):
    weak = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    weak = weak.sign(ec.generate_private_key(ec.SECP256K1()), jwt.algorithms.hashes.SHA256())
    for csr in (b"", b"x" * 5_000, login_key()[1][:-1] + b"x", weak.public_bytes(Encoding.DER)):
        assert (await refusal(at.log_in(ISSUER.token(), csr=csr)))[1].reason == "CSR_REFUSED"
    assert not [each for each in at.list_records() if "serial" in each.get("metadata", ())]


async def test_exactly_one_issuer_must_accept_a_token(at):
    await at.admin.create_issuer("deploy", **ISSUER.settings(claims={"env": ["prod"]}, ttl=timedelta(minutes=1)))
    await at.admin.create_issuer("a-other", **ISSUER.settings(audience="other"))
    assert (await at.log_in(ISSUER.token())).issuer_id == "ci"
    problem, message = await problem_of(at.log_in(ISSUER.token(env="prod")))
    assert (problem, "(ci, deploy)" in message) == ("ambiguous", True)
    assert (await at.log_in(ISSUER.token(env="prod"), issuer_id="deploy")).issuer_id == "deploy"
    assert (await problem_of(at.log_in(ISSUER.token(sub=None))))[0] == "claims"


async def test_login_certificate_cannot_be_registered(at):
    with pytest.raises(QkmsError, match="platform identity"):
        await at.admin.register_certificate(chain_pem(await at.log_in(ISSUER.token())))


async def test_token_is_tried_with_few_keys_however_many_issuers_share_its_url(at):
    for name in ("first", "second"):
        others = [Issuer().jwk for _ in range(MAX_TRIED)]
        await at.admin.create_issuer(name, **ISSUER.settings(jwks=json.dumps({"keys": others})))
    assert (await at.log_in(ISSUER.token())).issuer_id == "ci"
    problem, message = await problem_of(at.log_in(ISSUER.token({"kid": None})))
    assert (problem, "name its issuer" in message) == ("ambiguous", True)
    assert (await at.log_in(ISSUER.token({"kid": None}), issuer_id="ci")).issuer_id == "ci"


async def test_login_never_names_an_administrator_and_obeys_deny_rules(tmp_path):
    denied = Rule(principals=(f"{PRINCIPAL}-denied",), actions=("auth.login",), effect="deny")
    blind = Rule(principals=(f"{PRINCIPAL}-blind",), actions=("cluster.endpoints",), effect="deny")
    async with login_node(tmp_path, rules=(ANYTHING, denied, blind), admin=(f"{PRINCIPAL}-root*",)) as at:
        await at.admin.create_issuer("ci", **ISSUER.settings())
        for name, reason in (("shop-root", "access.admin"), ("shop-denied", "may not auth.login")):
            _, info, message = await refusal(at.log_in(ISSUER.token(sub=name)))
            assert (info.reason, reason in message) == ("PERMISSION_DENIED", True)
        assert (await problem_of(at.log_in(ISSUER.token(sub="../../node/node-1"))))[0] == "claims"
        assert not (await at.log_in(ISSUER.token(sub="shop-blind"))).endpoints


@pytest.mark.parametrize("ending", ["delete", "revoke_logins", "recreate"])
async def test_ended_login_fails_on_open_connections_and_streams(at, ending):
    response = await at.log_in(ISSUER.token())
    async with (
        open_channel(at.node, response) as channel,
        open_channel(at.node, response, at.node.config.rpc.crypto_listen) as crypto,
    ):
        watch = key_pb2_grpc.KeyServiceStub(channel).WatchKeys(key_pb2.WatchKeysRequest())
        await watch.read()
        encrypt = crypto_pb2_grpc.CryptoServiceStub(crypto).Encrypt
        request = crypto_pb2.EncryptRequest(name="keys/none", plaintext=b"x")
        assert (await refusal(encrypt(request)))[1].reason == "KEY_NOT_FOUND"
        await at.admin.update_issuer("ci", description="a change alone ends nothing")
        await call_over(channel)

        if ending == "revoke_logins":
            await at.admin.update_issuer("ci", revoke_logins=True)
        else:
            await at.admin.delete_issuer("ci")
        if ending == "recreate":
            await at.admin.create_issuer("ci", **ISSUER.settings())
        status, _, message = await refusal(call_over(channel))
        assert (status, "log in again" in message) == (grpc.StatusCode.UNAUTHENTICATED, True)
        with pytest.raises(grpc.aio.AioRpcError, match="log in again"):
            await encrypt(request)
        while await watch.read() is not grpc.aio.EOF:
            pass
    if ending != "delete":
        async with open_channel(at.node, await at.log_in(ISSUER.token())) as channel:
            await call_over(channel)


async def test_vault_token_of_a_login_is_a_platform_identity_and_ends_with_it(tmp_path):
    async with frontend_node(tmp_path, ca=signing_sections(tmp_path)["ca"]) as at:
        await at.admin.create_issuer("ci", **ISSUER.settings())
        response = await log_in(at.node, ISSUER.token())
        (tmp_path / "login.pem").write_bytes(login_key()[0] + chain_pem(response))
        context = ssl.create_default_context(cafile=at.node.authority.certificate_path)
        context.load_cert_chain(tmp_path / "login.pem")
        async with httpx.AsyncClient(verify=context, trust_env=False) as http:
            at.token = (await http.post(at.url("vault", "v1/auth/cert/login"))).json()["auth"]["client_token"]
            assert (await at.vault("transit/keys/k", by_token=True)).is_success
            assert (await at.vault("auth/token/accessors", "LIST", by_token=True)).status_code == 403
            await at.admin.update_issuer("ci", revoke_logins=True)
            assert (await at.vault("transit/keys/k", "GET", by_token=True)).status_code == 403
            assert not (await http.get(at.url("vault", "v1/transit/keys/k"))).is_success


async def test_revoking_a_serial_bars_its_token_and_no_other(at):
    token = ISSUER.token()
    first, second, other = [await at.log_in(each) for each in (token, flip_signature(token), ISSUER.token())]
    await at.admin.revoke_certificates(CertificateSelector(serial=serial_of(first)))
    for each in (token, flip_signature(token), token + "=="):
        assert (await problem_of(at.log_in(each)))[0] == "revoked"
    async with open_channel(at.node, second) as revoked, open_channel(at.node, other) as valid:
        assert "log in with a new token" in (await refusal(call_over(revoked)))[2]
        await call_over(valid)


async def test_revoking_a_principal_bars_its_earlier_tokens(at):
    old, ahead, undated = ISSUER.token(), ISSUER.token(iat=time.time() + 50), ISSUER.token(iat=None)
    responses = [await at.log_in(each) for each in (old, ahead, undated)]
    await at.admin.revoke_certificates(CertificateSelector(principal=PRINCIPAL))
    for response in responses:
        async with open_channel(at.node, response) as channel:
            assert (await refusal(call_over(channel)))[0] is grpc.StatusCode.UNAUTHENTICATED
    assert (await problem_of(at.log_in(old)))[0] == "revoked"
    assert "with iat" in (await problem_of(at.log_in(undated)))[1]
    await asyncio.sleep(0.01)
    async with open_channel(at.node, await at.log_in(ISSUER.token())) as channel:
        await call_over(channel)


async def test_cut_off_node_issues_nothing(tmp_path):
    async with login_node(tmp_path, limits=LimitsSection(default_max_staleness_ms=50)) as at:
        await at.admin.create_issuer("ci", **ISSUER.settings())
        at.node.replica.cut()
        await asyncio.sleep(0.06)
        for token in (ISSUER.token(), ISSUER.token(iss="https://just-created.invalid")):
            assert (await refusal(at.log_in(token)))[1].reason == "TOO_STALE"
        at.node.replica.heal()
        await at.log_in(ISSUER.token())


async def test_node_behind_the_issuer_asks_for_a_retry_until_it_knows_better(tmp_path):
    async with login_node(tmp_path) as at:
        earlier = at.node.ledger()
        for number in range(10):
            await at.admin.create_issuer(f"i{number}", **Issuer(f"https://{number}.invalid").settings())
        await at.admin.create_issuer("ci", **ISSUER.settings())
        response = await at.log_in(ISSUER.token())
        later = at.node.ledger()
        at.node.replica.cut()
        list(at.node.machine.restore(earlier)())
        async with open_channel(at.node, response) as channel:
            for pause_s in (0.6, 0):
                assert (await refusal(call_over(channel)))[1].reason == "TOO_STALE"
                await asyncio.sleep(pause_s)
            list(at.node.machine.restore(later)())
            await call_over(channel)

            list(at.node.machine.restore(earlier)())  # as after the restore of an earlier backup
            at.node.replica.heal()

            async def has_ended():
                return "log in again" in (await refusal(call_over(channel)))[2]

            await eventually(has_ended)


async def test_node_without_a_ca_forwards_logins_over_one_connection(at, tmp_path, monkeypatch):
    monkeypatch.setattr(shared_channels, "PAUSE_S", 0.01)
    shutil.copytree(tmp_path / "pki", tmp_path / "front" / "pki")
    ledger = at.node.ledger()
    enrol = signing_sections(tmp_path / "front")["enrol"]
    async with local_node(tmp_path / "front", ledger=ledger, enrol=enrol) as node:
        front = LoginNode(node, None)
        members = node.node.base.members
        _, info, message = await refusal(front.log_in(ISSUER.token()))
        assert (info.reason, "has no CA" in message) == ("CA_UNAVAILABLE", True)

        with node.node.base.store.view() as state:
            own = members.of(state)["node-1"]
        peers = {"a-down": replace(own, rpc_address="127.0.0.1:1"), "b": replace(own, rpc_address=at.node.address)}
        known = SimpleNamespace(peers=lambda _: peers, topology=members.topology)
        monkeypatch.setattr(node.node._background._signers, "_members", known)
        opened = []
        probe = signers.node_certificate
        monkeypatch.setattr(signers, "node_certificate", lambda *given: opened.append(given[0]) or probe(*given))
        responses = await asyncio.gather(*(front.log_in(ISSUER.token()) for _ in range(5)))
        assert opened.count(at.node.address) == 1
        async with open_channel(node, responses[0]) as channel:
            await call_over(channel)
        assert (await problem_of(front.log_in(ISSUER.token(aud="other"))))[0] == "audience"
        assert (await problem_of(front.log_in(ISSUER.token(exp=1))))[0] == "expired"

        serials = {serial_of(each) for each in responses}
        for records in (at.list_records(), front.list_records()):
            assert {each["metadata"]["serial"] for each in records if each["principal"] == PRINCIPAL} == serials
        assert len(at.list_records()) == 6  # not the expired token
        assert at.list_records()[-1]["principal"] == "anonymous", "the refusal does not count against the node"
        assert {each["metadata"]["via"] for each in at.list_records()} == {"spiffe://qkms.dev/node/node-1"}


async def test_burst_beyond_the_limit_is_told_to_retry_while_a_node_enrols(tmp_path):
    async with (
        issuer_server(tmp_path) as server,
        login_node(tmp_path, limits=LimitsSection(max_concurrent_calls=16)) as at,
    ):
        server.responses[DISCOVERY] = None
        await at.admin.create_issuer("ci", **server.settings())
        invitation = await at.admin.add_member("node-4", "127.0.0.4:9101", "127.0.0.4:9201")
        trusted = grpc.ssl_channel_credentials(at.node.authority.certificate_path.read_bytes())
        request = enrol_pb2.LoginRequest(token=server.issuers[0].token(), csr=login_key()[1])
        async with AsyncExitStack() as stack:

            async def connect():
                own = [("grpc.use_local_subchannel_pool", 1)]
                channel = grpc.aio.secure_channel(at.node.config.enrol.listen, trusted, own)
                return enrol_pb2_grpc.EnrolServiceStub(await stack.enter_async_context(channel))

            calls = asyncio.as_completed([refusal((await connect()).Login(request)) for _ in range(20)])
            assert {(await next(calls))[1].reason for _ in range(16)} == {"RESOURCE_EXHAUSTED"}
            await (await connect()).Enrol(asking(invitation, make_csr("qkms.dev", "node-4")[1]))
            assert {(await each)[1].reason for each in calls} == {"ISSUER_UNAVAILABLE"}
