"""Finds out who calls Vault's API.

A caller is known by its token, or else by its certificate. So a client that insists on a token may send any text
together with a certificate. `auth/cert/login` always goes by the certificate; `logins` has the other methods.
"""

from dataclasses import replace

from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.frontends.http import Request

LOGIN = "auth/cert/login"


async def authenticate(api: Api, request: Request, path: str) -> Caller:
    """Returns the caller; without a principal if it has no valid credential. Raises QkmsError TOO_STALE."""
    peer = request.caller
    secret = read_token(request)
    if path == LOGIN:
        problem = "a login needs a client certificate of a CA that this listener trusts"
    elif not secret:
        problem = "there is neither a token nor a client certificate"
    elif (caller := await api.logins.authenticate(peer, secret)) is not None:
        return caller
    else:
        # Vault Agent and Vault Proxy log in again on the first two words.
        problem = (
            "invalid token: it is unknown, has expired or was revoked, or its CA or name is no longer trusted; "
            "log in again"
        )
        if not peer.issuer:
            peer = api.logins.name_refused_token(peer, secret)
    return peer if peer.issuer else replace(peer, principal="", problem=problem)


def read_token(request: Request) -> str:
    """The token in the headers; empty if there is none."""
    headers = request.headers
    return headers.get("x-vault-token", "") or headers.get("authorization", "").removeprefix("Bearer ")
