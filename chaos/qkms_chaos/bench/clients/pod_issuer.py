"""An issuer like the API server of Kubernetes: it signs with RS256, and serves its key on loopback."""

import json
import ssl
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import Any
from uuid import uuid4

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import Client
from qkms_dev.cluster.network import HOST

AUDIENCE = "qkms"
SUBJECT = "system:serviceaccount:shop:billing"


class PodIssuer(HTTPServer):
    """The issuer's HTTPS server. `fetches` counts the requests for its key."""

    def __init__(self, authority: DevelopmentPki) -> None:
        super().__init__((HOST, 0), _Keys)
        self._material = material = authority.issue(Identity("kme", "issuer"))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(material.certificate, material.private_key)
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self._url = f"https://{HOST}:{self.server_port}"
        self._key = rsa.generate_private_key(65537, 2048)
        public = RSAAlgorithm.to_jwk(self._key.public_key(), as_dict=True) | {"kid": "1"}
        self.jwks = json.dumps({"keys": [public]}).encode()
        self.fetches = 0

    @contextmanager
    def serve(self) -> Iterator[None]:
        """Serves while the block runs."""
        with self:
            Thread(target=self.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                self.shutdown()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Prints no traceback for a lost connection, because an overloaded node gives its fetch up."""
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)

    def register(self, operator: Client) -> None:
        """Registers the issuer with the cluster.

        All its pods get one principal, which is the hardest case for the limits of a node.
        """
        operator.create_issuer(
            "k8s",
            url=self._url,
            audience=AUDIENCE,
            claims={"sub": [SUBJECT]},
            principal=Identity("service", "billing").uri,
            jwks_url=f"{self._url}/keys",
            ca=self._material.ca.read_text(),
        )

    def sign_token(self, number: int) -> str:
        """A projected token of a pod."""
        now = int(time.time())
        names = {"pod": f"billing-{number}", "node": "worker", "serviceaccount": "billing"}
        bound = {kind: {"name": name, "uid": str(uuid4())} for kind, name in names.items()}
        claims = {"iss": self._url, "aud": [AUDIENCE], "sub": SUBJECT, "jti": str(uuid4())}
        rest = {"iat": now, "nbf": now, "exp": now + 7_200, "kubernetes.io": {"namespace": "shop", **bound}}
        return jwt.encode(claims | rest, jwt.Key.load(self._key, "RS256"), headers={"kid": "1"})


class _Keys(BaseHTTPRequestHandler):
    server: PodIssuer

    def do_GET(self) -> None:
        self.server.fetches += 1
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(self.server.jwks)))
        self.end_headers()
        self.wfile.write(self.server.jwks)
