"""An issuer for the development cluster, so that one can try logins without a platform."""

import shlex
from datetime import UTC, datetime, timedelta
from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from qkms.fs.atomic import replace_durably
from qkms.pki.development import Identity
from qkms_client import Client
from qkms_client.errors import IssuerExists
from qkms_dev.cluster.driver import Cluster

ISSUER = "dev"
URL = "https://dev.qkms.invalid"
AUDIENCE = "qkms"
SUBJECT = "dev-pod"
TOKEN_TTL = timedelta(days=30)


def list_login_addresses(cluster: Cluster) -> list[str]:
    """The enrolment listeners of the nodes that serve keys."""
    layout = cluster.layout
    return [f"{cluster.network.host(node)}:{layout.node_ports[node].enrol}" for node in layout.serving_nodes]


def write_login_variables(cluster: Cluster, operator: Client) -> Path:
    """Registers the issuer with a new key, and writes one token and `login.env`. Returns the latter's path."""
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    principal = Identity("service", SUBJECT).uri
    try:
        operator.create_issuer(
            ISSUER, url=URL, audience=AUDIENCE, claims={"sub": [SUBJECT]}, principal=principal, jwks=public
        )
    except IssuerExists:
        operator.update_issuer(ISSUER, jwks=public)
    now = datetime.now(UTC)
    folder = cluster.layout.folder.absolute()
    claims = {"iss": URL, "aud": AUDIENCE, "sub": SUBJECT, "iat": now, "exp": now + TOKEN_TTL}
    replace_durably(folder / "login.jwt", jwt.encode(claims, jwt.Key.load(key, "ES256")).encode())
    variables = {
        "QKMS_LOGIN": ",".join(list_login_addresses(cluster)),
        "QKMS_CA": str(cluster.authority.certificate_path.absolute()),
        "QKMS_TOKEN_FILE": str(folder / "login.jwt"),
    }
    lines = ["unset QKMS_PROFILE", *(f"export {name}={shlex.quote(value)}" for name, value in variables.items())]
    replace_durably(folder / "login.env", "".join(f"{line}\n" for line in lines).encode(), 0o644)
    return cluster.layout.folder / "login.env"
