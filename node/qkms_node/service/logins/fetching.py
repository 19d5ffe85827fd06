"""Fetches the public keys of an issuer, over HTTPS only and without following redirects.

The addresses come from the issuer's settings and its discovery document, never from a token. Like Go programs, it
uses the proxy in HTTPS_PROXY, except for loopback addresses and the hosts and ranges in NO_PROXY.
"""

import asyncio
import json
import ssl
from urllib.request import getproxies_environment

import httpx

from qkms.issuers.jwks import MAX_KEYS, Jwk, JwksInvalid, read_jwks
from qkms.net.proxies import is_direct
from qkms.tls.handshakes import guard_handshake
from qkms_node.access.jwts import quote
from qkms_node.ledger.issuers.records import is_https_url

TIMEOUT_S = 4.0
"""For discovery and keys together. Less than a node waits for one that it has forwarded a login to."""
MAX_BYTES = 512 * 1024
DISCOVERY = "/.well-known/openid-configuration"

_HEADERS = {"Accept": "application/jwk-set+json, application/json", "Accept-Encoding": "identity"}


class FetchFailed(Exception):
    """The message is for operators: it names the address and the remedy."""


async def fetch_keys(url: str, jwks_url: str, ca: str) -> list[Jwk]:
    """The keys at `jwks_url`, or else those that discovery at `url` finds. Raises FetchFailed.

    Empty if the issuer has withdrawn all keys that could verify a token.
    """
    address = jwks_url or url.removesuffix("/") + DISCOVERY
    try:
        async with asyncio.timeout(TIMEOUT_S):
            context = await asyncio.to_thread(_create_context, ca)
            if not jwks_url:
                address = _read_discovery(await _get(address, context), url, address)
            body = await _get(address, context)
    except TimeoutError:
        raise FetchFailed(f"{address} did not respond within {TIMEOUT_S:g} s{_name_proxy(address)}") from None
    except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError, ImportError) as error:
        raise FetchFailed(f"{address}: {_explain(error)}{_name_proxy(address)}") from None
    try:
        return read_jwks(body)
    except JwksInvalid as error:
        if isinstance(keys := _read_member(body, "keys"), list) and len(keys) <= MAX_KEYS:
            return []
        raise FetchFailed(f"the response of {address} {error}; check the issuer's jwks_url") from None


def _create_context(ca: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=ca or None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the CAs of many Kubernetes clusters lack key identifiers
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


async def _get(address: str, context: ssl.SSLContext) -> bytes:
    if not is_https_url(address):
        raise FetchFailed(f"{quote(address)} is not an https:// URL; set the issuer's jwks_url, or static keys")
    async with (
        httpx.AsyncClient(verify=context, proxy=_find_proxy(address), trust_env=False, timeout=None) as client,  # noqa: S113
        client.stream("GET", address, headers=_HEADERS, extensions=guard_handshake()) as response,
    ):
        if response.status_code != httpx.codes.OK:
            raise FetchFailed(f"{address} responded with status {response.status_code}{_advise(response)}")
        body = bytearray()
        async for chunk in response.aiter_raw():
            body += chunk
            if len(body) > MAX_BYTES:
                raise FetchFailed(f"the response of {address} has more than {MAX_BYTES} bytes")
    return bytes(body)


def _read_discovery(body: bytes, url: str, address: str) -> str:
    """Returns the address of the keys."""
    named = _read_member(body, "issuer")
    keys = _read_member(body, "jwks_uri")
    if not isinstance(keys, str) or not keys.isprintable() or len(keys) > 2_048:
        raise FetchFailed(f"{address} is not a discovery document with a jwks_uri; set the issuer's jwks_url")
    if named != url:
        raise FetchFailed(f"{address} describes the issuer {quote(named)}, not {url}; correct the issuer's url")
    return keys


def _read_member(body: bytes, name: str) -> object:
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        return None
    return document.get(name) if isinstance(document, dict) else None


def _find_proxy(address: str) -> str | None:
    proxy = getproxies_environment().get("https")
    try:
        if not proxy or is_direct(str(httpx.URL(address))):
            return None
    except httpx.InvalidURL, ValueError:
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _name_proxy(address: str) -> str:
    """Returns a remark for error messages if a proxy is used for `address`.

    The remark leaves out the proxy's URL, which may contain a password.
    """
    return " (through the proxy in HTTPS_PROXY)" if _find_proxy(address) else ""


def _explain(error: Exception) -> str:
    if not isinstance(error, httpx.HTTPError | OSError):  # the text may quote the proxy's address
        return "its address or that of the proxy is not usable"
    text = str(error)[:200] or type(error).__name__
    return f"{text}; check the issuer's ca" if "CERTIFICATE_VERIFY_FAILED" in text else text


def _advise(response: httpx.Response) -> str:
    if response.is_redirect:
        return "; redirects are not followed, so set the issuer's jwks_url to the final address"
    if response.status_code in (httpx.codes.UNAUTHORIZED, httpx.codes.FORBIDDEN):
        return "; let it serve its keys without authentication, or give the issuer static keys"
    return ""
