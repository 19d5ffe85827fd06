"""Gets the token of a login from its source. No message quotes it."""

import json
import os
import re
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import ProxyHandler, Request, build_opener

from qkms.base64_text import decode_url_safe
from qkms.fs.redaction import redact
from qkms.net.proxies import is_direct
from qkms_client.errors import ProfileInvalid, Unavailable
from qkms_client.profile.login import Login
from qkms_client.transport.failures.status import NO_TOKEN

MAX_TOKEN_BYTES = 16 * 1024
GITHUB_TIMEOUT_S = 10.0

# An unsigned token passes, so that the node refuses and audits it.
_COMPACT_JWT = re.compile(r"[\w=-]+\.[\w=-]+\.[\w=-]*", re.ASCII)
_MAY_PASS = {"problem": NO_TOKEN}


def read_token(login: Login) -> str:
    """Returns a JSON Web Token; may block. Raises ProfileInvalid, or Unavailable if a retry may help."""
    token: object
    if login.token_file is not None:
        source = f"the token file {login.token_file}"
        token = _read_file(Path(login.token_file))
    elif login.token_variable:
        source = f"${login.token_variable}"
        token = os.environ.get(login.token_variable, "")
    elif login.token is not None:
        try:
            source = "the result of login.token"
            token = login.token()
        except Exception as error:
            raise Unavailable(f"login.token raised {type(error).__name__}: {redact(str(error))}") from None
    else:
        source = "the response of GitHub"
        token = _fetch_from_github(login.github_audience)
    if not isinstance(token, str):
        raise ProfileInvalid(f"{source} is of type {type(token).__name__}, not a string")
    metadata = {} if login.token_variable else _MAY_PASS  # nobody else can set a variable of this process
    if not (token := token.strip()):
        raise ProfileInvalid(f"{source} is empty; it must hold a JSON Web Token", metadata=metadata)
    if len(token) > MAX_TOKEN_BYTES or not _COMPACT_JWT.fullmatch(token):
        raise ProfileInvalid(
            f"{source} is not a JSON Web Token of at most 16 KiB; nothing was sent", metadata=metadata
        )
    return token


def read_claims(token: str) -> dict[str, object]:
    """The claims of a token from `read_token`, unverified; empty if they cannot be read."""
    try:
        claims = json.loads(decode_url_safe(token.split(".")[1]))
    except ValueError, RecursionError:
        return {}
    return claims if isinstance(claims, dict) else {}


def _read_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return file.read(2 * MAX_TOKEN_BYTES).decode("utf-8-sig")
    except UnicodeDecodeError:
        problem = f"the token file {redact(str(path))} is not UTF-8 text; save it as UTF-8"
    except OSError as error:
        problem = f"the token file {redact(str(path))} cannot be read: {error.strerror}"
    raise ProfileInvalid(problem, metadata=_MAY_PASS)


def _fetch_from_github(audience: str) -> object:
    url, bearer = (os.environ.get(f"ACTIONS_ID_TOKEN_REQUEST_{name}", "") for name in ("URL", "TOKEN"))
    if not bearer or not url.startswith(("https://", "http://")):
        raise ProfileInvalid("GitHub Actions offers this job no token; give it `permissions: {id-token: write}`")
    try:
        query = f"{'&' if urlsplit(url).query else '?'}{urlencode({'audience': audience})}"
        request = Request(url + query)  # noqa: S310
        request.add_unredirected_header("Authorization", f"Bearer {bearer}")
        opener = build_opener(ProxyHandler({} if is_direct(url) else None))
        with opener.open(request, timeout=GITHUB_TIMEOUT_S) as response:
            return json.loads(response.read(2 * MAX_TOKEN_BYTES))["value"]
    except HTTPError as error:
        error.close()
        kind = ProfileInvalid if error.code in (400, 401, 403, 404) else Unavailable
        raise kind(f"GitHub refused the request for a token with status {error.code}") from None
    except OSError as error:
        raise Unavailable(f"GitHub cannot be asked for a token: {error}") from None
    except HTTPException, ValueError, LookupError, TypeError, RecursionError:
        raise Unavailable("GitHub has not responded with a token") from None
