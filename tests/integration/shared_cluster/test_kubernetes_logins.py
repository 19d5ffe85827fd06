"""Pods log in at real nodes with the tokens of a real API server, configured as in examples/."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import hvac
import jwt
import pytest

from other_servers.api_server import ApiServer
from qkms_client import Client, Login, Profile, Rule
from qkms_client.errors import IssuerNotFound, LoginRefused
from qkms_dev.cluster.logins import list_login_addresses, write_login_variables
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
MANIFEST = Path(__file__).resolve().parents[3] / "examples" / "kubernetes" / "login" / "billing.yaml"
BIN = Path(sys.executable).parent
TEMPLATE = "spiffe://qkms.dev/service/k8s/{/kubernetes.io/namespace}/{/kubernetes.io/serviceaccount/name}"
PRINCIPAL = "spiffe://qkms.dev/service/k8s/shop/billing"


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    made = ApiServer(tmp_path_factory.mktemp("kubernetes"), "--authorization-mode", "RBAC")
    try:
        made.etcd.start()
        made.start_server()
        made.kubectl("create", "namespace", "shop")
        made.kubectl("apply", "--filename", str(MANIFEST))
        made.kubectl("create", "serviceaccount", "billing", "--namespace", "default")
        yield made
    finally:
        made.server.kill()
        made.etcd.kill()


def request_token(api, *options):
    """Like the kubelet, for the pod's projected volume."""
    bound = ("--bound-object-kind", "Pod", "--bound-object-name", "billing", "--duration", "10m")
    return api.kubectl("create", "token", "billing", "--namespace", "shop", *bound, *options)


def run(*words, variables=None, data=""):
    environment = {"PATH": os.environ["PATH"], "HOME": "/nonexistent"} | (variables or {})
    command = [BIN / "qkms", "--timeout", str(patient(15.0)), *words]
    done = subprocess.run(command, env=environment, input=data, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@contextmanager
def registered(world, api, *keys):
    world.operator.create_policy("k8s", [Rule(("crypto.*", "keys.get"), ("*",))])
    world.operator.create_role("k8s", principals=[PRINCIPAL], policies=["k8s"])
    try:
        run(
            *("--profile", world.cluster.layout.profile, "issuer", "create", "k8s", "--url", api.url),
            *("--audience", "qkms", "--claim", "/kubernetes.io/namespace=shop", "--principal", TEMPLATE, *keys),
        )
        yield
    finally:
        world.operator.delete_role("k8s")
        world.operator.delete_policy("k8s")
        with suppress(IssuerNotFound):
            world.operator.delete_issuer("k8s")


def log_in(world, token, addresses=None):
    login = Login(addresses or list_login_addresses(world.cluster), token=lambda: token)
    with Client(Profile(ca=world.cluster.authority.certificate_path, login=login)) as client:
        return client.login(timeout=patient(15.0))


def test_a_pod_needs_only_variables_and_bad_tokens_are_refused(healthy, api, new_key_id, tmp_path):
    (tmp_path / "jwks.json").write_text(api.kubectl("get", "--raw", "/openid/v1/jwks"))
    (tmp_path / "token").write_text(token := request_token(api, "--audience", "qkms"))
    variables = {
        "QKMS_LOGIN": ",".join(list_login_addresses(healthy.cluster)),
        "QKMS_CA": str(healthy.cluster.authority.certificate_path),
        "QKMS_TOKEN_FILE": str(tmp_path / "token"),
    }
    claims = jwt.decode(token, options={"verify_signature": False})
    header = jwt.get_unverified_header(token)

    def sign(**changes):
        """The API server issues no token for less than ten minutes."""
        return jwt.encode(claims | changes, jwt.Key.load(api.signing_key, "RS256"), headers=header)

    with registered(healthy, api, "--jwks", tmp_path / "jwks.json"):
        assert json.loads(run("login", "--json", variables=variables))["principal"] == PRINCIPAL
        healthy.payments.create_key(key := new_key_id())
        ciphertext = run("encrypt", key, "--base64", variables=variables, data="c2VjcmV0")
        assert run("decrypt", key, "--base64", variables=variables, data=ciphertext).strip() == "c2VjcmV0"
        assert log_in(healthy, sign()).principal == PRINCIPAL
        hour_ago = {name: claims[name] - 3_600 for name in ("iat", "nbf", "exp")}
        for bad, problem in (
            (sign(**hour_ago), "expired"),
            (jwt.encode(claims, None, "none"), "sign|alg"),
            (token.strip()[:-8] + "A" * 8, "signature"),
            (request_token(api), "aud"),
            (sign(iss="https://kubernetes.invalid"), "iss"),
            (api.kubectl("create", "token", "billing", "--audience", "qkms"), "namespace"),
        ):
            with pytest.raises(LoginRefused, match=problem):
                log_in(healthy, bad)


def test_every_node_finds_the_keys_by_discovery(healthy, api):
    role = ("--clusterrole", "system:service-account-issuer-discovery", "--group", "system:unauthenticated")
    api.kubectl("create", "clusterrolebinding", "issuer-discovery", *role)
    token = request_token(api, "--audience", "qkms")
    with registered(healthy, api, "--ca", api.ca):
        for address in list_login_addresses(healthy.cluster):
            found = log_in(healthy, token, [address])
            assert (found.principal, set(found.endpoints)) == (PRINCIPAL, set(healthy.nodes))


def test_a_vault_client_logs_in_at_every_node(healthy, api, new_key_id, tmp_path):
    (tmp_path / "jwks.json").write_text(api.kubectl("get", "--raw", "/openid/v1/jwks"))
    cluster = healthy.cluster
    token = request_token(api, "--audience", "qkms")
    healthy.payments.create_key(key := new_key_id())
    with registered(healthy, api, "--jwks", tmp_path / "jwks.json"):
        for node in healthy.nodes:
            url = f"https://{cluster.network.host(node)}:{cluster.layout.node_ports[node].vault}"
            client = hvac.Client(url, token="", verify=str(cluster.authority.certificate_path))
            assert client.auth.kubernetes.login("k8s", token)["auth"]["metadata"]["principal"] == PRINCIPAL
            client.secrets.transit.encrypt_data(key, "aGk=")
            with pytest.raises(hvac.exceptions.Forbidden, match="audience"):
                client.auth.kubernetes.login("k8s", request_token(api))


def test_the_development_cluster_has_an_issuer_to_try(healthy):
    try:
        for _ in ("started", "resumed"):
            path = write_login_variables(healthy.cluster, healthy.operator)
        shown = subprocess.check_output(["/bin/sh", "-c", f". {path} && {BIN}/qkms login"], text=True)
        assert "principal: spiffe://qkms.dev/service/dev-pod\n" in shown
        assert not [each for each in healthy.operator.status().findings if "issuers/dev " in each.message]
    finally:
        healthy.operator.delete_issuer("dev")
