"""An issuer of JSON Web Tokens for tests: its keys, its tokens, its HTTPS server, and a node that signs logins."""

import asyncio
import json
import ssl
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cache
from uuid import uuid4

import grpc.aio
import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from one_node.local_node import ALICE, LocalNode, local_node
from qkms.pki.chains import to_pem
from qkms.pki.development import DevelopmentPki, Identity
from qkms.pki.leaf import build_name, create_request
from qkms.v1 import enrol_pb2, enrol_pb2_grpc
from qkms_client import AsyncClient
from qkms_dev.cluster.ports import free_ports
from qkms_node.config.sections import CaSection, EnrolSection

URL = "https://issuer.invalid"
AUDIENCE = "qkms"
TEMPLATE = "spiffe://qkms.dev/service/ci/{sub}"
PRINCIPAL = "spiffe://qkms.dev/service/ci/shop"
DISCOVERY = "/.well-known/openid-configuration"

_CURVES = {"ES256": ec.SECP256R1, "ES384": ec.SECP384R1, "ES512": ec.SECP521R1}


@cache
def _rsa_key():
    return rsa.generate_private_key(65537, 2048)


class Issuer:
    """One signing key. All RSA issuers of a process share theirs."""

    def __init__(self, url=URL, algorithm="ES256"):
        self.url = url
        self.algorithm = algorithm
        self.key_id = uuid4().hex
        if algorithm in _CURVES:
            self.key = ec.generate_private_key(_CURVES[algorithm]())
        else:
            self.key = ed25519.Ed25519PrivateKey.generate() if algorithm == "EdDSA" else _rsa_key()

    @property
    def jwk(self):
        public = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.key.public_key(), as_dict=True)
        return public | {"kid": self.key_id, "alg": self.algorithm}

    def settings(self, **changes):
        """The arguments of `create_issuer`, with static keys."""
        keys = json.dumps({"keys": [self.jwk]})
        usual = {"url": self.url, "audience": AUDIENCE, "claims": {"sub": ["*"]}, "principal": TEMPLATE}
        return usual | {"jwks": keys} | changes

    def claims(self, **changes):
        """Valid for ten minutes, and for PRINCIPAL. None removes a claim."""
        now = time.time()
        usual = {"iss": self.url, "aud": AUDIENCE, "sub": "shop", "iat": now, "exp": now + 600, "jti": uuid4().hex}
        return {name: value for name, value in (usual | changes).items() if value is not None}

    def token(self, header=None, **changes):
        header = {name: value for name, value in ({"kid": self.key_id} | (header or {})).items() if value}
        key = jwt.Key.load(self.key, self.algorithm)
        return jwt.api_jws.encode(json.dumps(self.claims(**changes)).encode(), key, headers=header)


class IssuerServer:
    """Serves discovery and the keys of `issuers`. `responses`: by path, a status and body, or None to hang."""

    def __init__(self, port, ca):
        self.url = f"https://127.0.0.1:{port}"
        self.ca = ca
        self.issuers = [Issuer(self.url)]
        self.responses = {}
        self.requests = []

    def settings(self, **changes):
        """The arguments of `create_issuer`, with discovery."""
        return self.issuers[0].settings(jwks=None, ca=self.ca) | changes

    async def serve(self, reader, writer):
        documents = {
            DISCOVERY: {"issuer": self.url, "jwks_uri": f"{self.url}/keys"},
            "/keys": {"keys": [each.jwk for each in self.issuers]},
        }
        with suppress(OSError, asyncio.IncompleteReadError):
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            self.requests.append(path)
            response = self.responses.get(path, (200, documents[path]) if path in documents else (404, {}))
            if response is None:
                await reader.read()
            else:
                status = response[0]
                body = json.dumps(response[1]).encode()
                head = f"HTTP/1.1 {status} X\r\nLocation: /keys\r\nContent-Length: {len(body)}\r\n\r\n"
                writer.write(head.encode() + body)
                await writer.drain()
        writer.close()


@asynccontextmanager
async def issuer_server(folder):
    """An OpenID Connect issuer on loopback, with a CA of its own."""
    material = DevelopmentPki(folder / "issuer-pki", "issuer CA").issue(Identity("kme", "issuer"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(material.certificate, material.private_key)
    served = IssuerServer(port := free_ports(1)[0], material.ca.read_text())
    server = await asyncio.start_server(served.serve, "127.0.0.1", port, ssl=context)
    try:
        yield served
    finally:
        server.close()


def signing_sections(folder):
    """The arguments with which `local_node(folder)` signs certificates, and has an enrolment listener."""
    (folder / "pass").touch(mode=0o600)
    (folder / "pass").write_bytes(b"pass")
    DevelopmentPki(folder / "pki").authority.save_key(folder / "ca.key", b"pass")
    return {
        "ca": CaSection(key_file=folder / "ca.key", passphrase_file=folder / "pass"),
        "enrol": EnrolSection(listen=f"127.0.0.1:{free_ports(1)[0]}"),
    }


@cache
def login_key():
    """A private key (PEM) and its request (DER)."""
    key, request = create_request(build_name("any"), [x509.DNSName("any.invalid")])
    return key, request.public_bytes(Encoding.DER)


def chain_pem(response):
    return to_pem([x509.load_der_x509_certificate(each) for each in (response.certificate, *response.chain)])


async def log_in(node, token, **fields):
    """Calls Login at the enrolment listener of a LocalNode, over a new connection."""
    trusted = grpc.ssl_channel_credentials(node.authority.certificate_path.read_bytes())
    async with grpc.aio.secure_channel(node.config.enrol.listen, trusted) as channel:
        request = enrol_pb2.LoginRequest(token=token, **{"csr": login_key()[1]} | fields)
        return await enrol_pb2_grpc.EnrolServiceStub(channel).Login(request)


def open_channel(node, response, address=""):
    """A channel with the certificate of a login."""
    ca = node.authority.certificate_path.read_bytes()
    credentials = grpc.ssl_channel_credentials(ca, login_key()[0], chain_pem(response))
    return grpc.aio.secure_channel(address or node.address, credentials)


@dataclass
class LoginNode:
    """`admin` calls as ALICE."""

    node: LocalNode
    admin: AsyncClient

    async def log_in(self, token, **fields):
        return await log_in(self.node, token, **fields)

    def list_records(self):
        """The audit records of logins."""
        files = sorted((self.node.config.node.data_dir / "audit").glob("calls*"))
        lines = (line for path in files for line in path.read_bytes().splitlines())
        return [json.loads(line) for line in lines if b"EnrolService/Login" in line]


@asynccontextmanager
async def login_node(folder, **settings):
    """A node that serves logins; it has no issuer yet. The settings are those of `local_node`."""
    async with local_node(folder, **signing_sections(folder) | settings) as node:
        await node.node.wait_root()
        async with AsyncClient(node.profile(ALICE)) as admin:
            yield LoginNode(node, admin)
