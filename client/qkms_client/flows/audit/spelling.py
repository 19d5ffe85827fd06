"""Nodes compare audit filters letter by letter, so a filter in another spelling would find nothing.

This module converts the usual other spellings, and explains an empty result that may be due to a filter.
"""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

from qkms.v1.rpc_table import RPCS
from qkms_client.errors import BY_REASON
from qkms_client.types.access import AuditChain

_COLLECTIONS = (
    *("keys", "policies", "roles", "tenants", "grants", "tokens", "issuers", "revocations", "sessions", "mounts"),
    *("nodes", "members", "rootEpochs", "auditKeys", "saeKeys", "saePairs", "links", "clock", "topology"),
)
_USUAL_RESOURCE = re.compile(rf"\*.*|[^/]*|({'|'.join(_COLLECTIONS)})/.*[^/]")
_USUAL_CREDENTIAL = re.compile(r"|\*.*|[0-9A-Fa-f:]{16,}|certificates/[0-9A-F*]+|(tokens|accessKeys|psks)/.+")
_USUAL_PRINCIPAL = re.compile(r"|cluster|clock|\*\S*|spiffe://(\S*\*|[a-z0-9.*_-]+/\S*[^/\s])")


def spell_method(chain: AuditChain, method: str) -> str:
    """Turns `CreateKey` into `create_key` for mutations, and either into `KeyService/CreateKey` for calls."""
    if chain is AuditChain.MUTATIONS:
        return _separate_words(method.rpartition("/")[2]).lower() or method
    wanted = re.sub(r"^/?qkms\.v1\.|[_-]", "", method).lower()
    found = [name for name in RPCS if wanted in (name.lower(), name.lower().partition("/")[2])]
    if len(found) > 1:
        return f"*/{found[0].partition('/')[2]}"
    return found[0] if found else method


def spell_code(code: str) -> str:
    """Turns `PermissionDenied` and `permission-denied` into `PERMISSION_DENIED`."""
    return _separate_words(code).upper()


def spell_resource(resource: str) -> str:
    """Turns a pattern of ids, such as `pay*`, into one of resources."""
    is_of_ids = "*" in resource and not resource.startswith("*") and "/" not in resource
    return f"*/{resource}" if is_of_ids and not _may_name_collection(resource) else resource


def explain_no_match(
    chain: AuditChain,
    *,
    principal: str,
    method: str,
    resource: str,
    code: str,
    request_id: str,
    metadata: str,
    credential: str = "",
) -> Iterator[str]:
    """Yields a hint for each filter that may be the reason why a search has found nothing."""
    is_of_calls = chain is AuditChain.CALLS
    if not _USUAL_PRINCIPAL.fullmatch(principal):
        yield f"the principal {principal!r} must match a whole name, such as spiffe://DOMAIN/KIND/NAME or */NAME"
    if method and not is_of_calls:
        yield f"check the method {method!r}: mutations have the names of the ledger's commands, such as create_key"
    elif method and not any(fnmatchcase(name, spell_method(chain, method)) for name in RPCS):
        yield f"the method {method!r} names no RPC; calls have names such as CryptoService/Decrypt or transit/hash"
    if not _USUAL_RESOURCE.fullmatch(resource) or ("/" not in resource and _may_name_collection(resource)):
        yield f"the resource {resource!r} must match a whole name, such as keys/ID or keys/ID/versions/1"
    if code and not fnmatchcase("OK", spell_code(code)):
        if not is_of_calls:
            yield "every mutation has the code OK; refusals are among the calls"
        elif not any(fnmatchcase(name, spell_code(code)) for name in BY_REASON):
            yield f"the code {code!r} is unknown; docs/reference/errors.md lists the codes"
    if re.search(r"[A-Z{:\s]|^[0-9a-f]{32}$", request_id):
        yield f"the request id {request_id!r} must match exactly; a UUID is in lower case, with hyphens"
    if not _USUAL_CREDENTIAL.fullmatch(credential):
        yield f"the credential {credential!r} must be a serial number, a token's id, or a name such as tokens/ID"
    elif credential and "*" not in credential and not (principal or method or resource or code or request_id):
        yield f"check the credential {credential!r} with qkms cert inventory, or qkms token list"
    if metadata and not is_of_calls:
        yield "mutations have no metadata; search the calls"
    elif metadata and not {"=", "*"} & set(metadata):
        yield f"the metadata {metadata!r} must have the form NAME=VALUE"


def _may_name_collection(pattern: str) -> bool:
    """Whether a pattern such as `keys*` already matches whole resources."""
    start, star, _ = pattern.partition("*")
    return bool(start and star) and any(name.startswith(start) for name in _COLLECTIONS)


def _separate_words(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|-", "_", name)
