"""`auth/jwt/login` and `auth/kubernetes/login`: a JSON Web Token for an access token. A role is an issuer.

Deployments mount these methods at paths of their own, so every `auth/NAME/login` with a `jwt` is such a login.
"""

import re
from dataclasses import replace

from qkms_node.api.caller import ANONYMOUS
from qkms_node.api.handlers.logins import MAX_JWT_BYTES, JwtLogin
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.auth import LOGIN
from qkms_node.frontends.vault.responses import BadRequest, Envelope
from qkms_node.frontends.vault.routes import WRITE, Route, VaultRequest
from qkms_node.frontends.vault.tokens import encode_auth

MAX_BODY = MAX_JWT_BYTES + 1_024
SUPPORTED = (
    "the login methods are auth/jwt/login and auth/kubernetes/login, with `jwt` and an issuer as `role`, "
    f"and {LOGIN}, with a client certificate"
)

_ANY_METHOD = re.compile(r"auth/(?!token/).+/(login(/.+)?|oidc/(auth_url|callback|poll)|sso_service_url)")
_SERVED = re.compile(r"auth/(?!(azure|gcp)/login$).+/login")
"""The paths of supported logins. Azure's and GCP's also send a `jwt`, but rely on checks at the cloud's API."""


def is_login(path: str) -> bool:
    """Whether a path belongs to a login without a certificate, by any of Vault's methods."""
    return path.startswith("auth/") and path != LOGIN and _ANY_METHOD.fullmatch(path[:300]) is not None


def is_served(path: str) -> bool:
    """Whether the path of a login may be that of a supported method."""
    return _SERVED.fullmatch(path) is not None


async def refuse(call: VaultRequest, error: QkmsError | None = None) -> QkmsError:
    """Audits the login of an unsupported method. Returns the error; its status is 400, which no client retries."""
    error = error or InvalidField("auth method", f"is not supported: {SUPPORTED}")
    return await call.api.pipeline.refuse(_anonymize(call).caller, "PolicyService/Authenticate", error)


async def log_in(call: VaultRequest) -> Envelope:
    """Exchanges a JSON Web Token for an access token."""
    wanted = JwtLogin(fields.text(call.body, "jwt"), fields.text(call.body, "role"))
    if not wanted.jwt:
        raise await refuse(call, InvalidField("jwt", f"is missing: {SUPPORTED}"))
    try:
        return Envelope(auth=encode_auth(*await _anonymize(call).call(call.api.logins.log_in_with_jwt, wanted)))
    except QkmsError as error:
        if error.code != "LOGIN_REFUSED":
            raise
        hint = " (the role is the issuer's id)" * bool(wanted.role and error.metadata.get("problem") == "issuer")
        # As in Vault, only the Kubernetes method has status 403.
        kind = QkmsError if call.body.get("mount") == "kubernetes" else BadRequest
        raise kind(error.code, error.message + hint) from None


def _anonymize(call: VaultRequest) -> VaultRequest:
    """Gives the request the anonymous principal, so that the pipeline's limits count all logins together."""
    return replace(call, caller=replace(call.caller, principal=ANONYMOUS))


ROUTES = (
    Route(
        WRITE,
        "auth/{mount+}/login",
        log_in,
        "jwt role",
        {"distributed_claim_access_token": "is not supported: only the claims in the jwt count"},
        {
            "jwt": f"at `auth/jwt/login`, `auth/kubernetes/login` or any other mount; up to {MAX_JWT_BYTES} bytes",
            "role": "the id of an issuer; needed only if several accept the token",
        },
    ),
)
