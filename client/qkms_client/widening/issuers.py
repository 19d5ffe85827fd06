"""Finds the ways in which an update of an issuer lets more tokens log in, or gives them more."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from qkms.access_patterns import covers
from qkms.durations import describe_duration
from qkms.required_claims import EditRefused, edit_claims, list_widenings
from qkms_client.codec.issuers import list_edits
from qkms_client.types.issuers import Issuer

COMPARED = (
    *("url", "audience", "claims", "add_claims", "remove_claims"),
    *("principal", "ttl", "jwks", "jwks_url", "ca"),
)


def compare_issuer(old: Issuer, given: Mapping[str, Any]) -> Iterator[str]:
    """`given`: the arguments of `update_issuer`."""
    with suppress(EditRefused):  # the node reports that, unless the request is a replay
        edits = list_edits(given["add_claims"], given["remove_claims"])
        yield from list_widenings(old.claims, given["claims"] or edit_claims(old.claims, edits))
        yield from _list_idle_additions(edit_claims(old.claims, edits), given["add_claims"] or {})
    for name, effect in (
        ("url", "accepts the tokens of"),
        ("audience", "accepts the audience"),
        ("principal", "gives its logins the name and the roles of"),
    ):
        if given[name] and given[name] != getattr(old, name):
            yield f"{effect} {given[name]}, in place of {getattr(old, name)}"
    if given["ttl"] and given["ttl"] > old.ttl:
        now, was = (describe_duration(ttl.total_seconds()) for ttl in (given["ttl"], old.ttl))
        yield f"gives logins that last {now}, in place of {was}"
    yield from _compare_keys(old, given["jwks"], given["jwks_url"], given["ca"])


def _list_idle_additions(claims: Mapping[str, Sequence[str]], added: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Finds added patterns that restrict nothing, because their claim keeps a wider one."""
    for name, patterns in added.items():
        earlier = [each for each in claims[name] if each not in patterns]
        if any(covers(earlier, each) for each in patterns):
            yield f"still accepts {name}={' or '.join(earlier)}; to replace that, also give --remove-claim {name}"


def _compare_keys(old: Issuer, jwks: str | None, url: str | None, ca: str | None) -> Iterator[str]:
    source = "its stored keys" if old.jwks else f"the keys from {old.jwks_url or 'discovery'}"
    if jwks:
        if not _has_keys(old.jwks, jwks):
            yield f"trusts the given keys, in place of {source}"
        return
    if old.jwks and not url and jwks is None:
        return
    url = old.jwks_url if url is None else url
    if old.jwks or url != old.jwks_url:
        yield f"trusts the keys from {url or 'discovery'}, in place of {source}"
    if not old.jwks and ca is not None and ca.split() != old.ca.split():
        now = "the given CA" if ca else "all CAs of the system"
        was = "its own" if old.ca else "the system's"
        yield f"trusts {now} when it fetches keys, in place of {was}"


def _has_keys(stored: str, given: str) -> bool:
    """Whether `given` is JSON with no other keys than the stored ones."""
    try:
        return _read_keys(given) <= _read_keys(stored)
    except ValueError, AttributeError, TypeError, RecursionError:
        return False


def _read_keys(text: str) -> set[tuple[object, ...]]:
    document = json.loads(text)
    return {tuple(map(key.get, ("alg", "crv", "n", "e", "x", "y"))) for key in document.get("keys", [document])}
