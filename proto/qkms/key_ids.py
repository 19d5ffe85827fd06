"""The grammar of key ids. Pure.

    orders              a key; in Vault's API, the key `orders` of the mount `transit`
    team:prod:Orders    the key `Orders` of the mount `team/prod`
    acme.kmip-UUID      a KMIP object of the tenant `acme`; without a tenant, kmip-UUID

Neither a name nor a part of a mount path has a colon, and the default mount is never written. So each key has
exactly one id, and access rules cannot be evaded with another spelling. Ids are case-sensitive.
"""

import re

DEFAULT_MOUNT = "transit"
MAX_KEY_ID = 255
MAX_MOUNT = 128
OBJECT_PREFIX = "kmip-"
BASIC_NAME = r"[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?"
"""The names of everything but keys: clusters, nodes, sites, policies, roles and tenants."""
KEY_ID_RULE = (
    f"1 to {MAX_KEY_ID} letters, digits and . _ -, with neither . nor - at its ends; "
    f"a key in a mount other than {DEFAULT_MOUNT} is MOUNT:NAME"
)

_PART = r"[A-Za-z0-9_](?:[A-Za-z0-9._-]*[A-Za-z0-9_])?"
_KEY_ID = re.compile(rf"(?!(?i:{DEFAULT_MOUNT}):[^:]*$){_PART}(?::{_PART})*")
_MOUNT = re.compile(
    rf"{DEFAULT_MOUNT}|(?!(?i:{DEFAULT_MOUNT})$|(?:sys|auth|identity|cubbyhole)(?:/|$)){_PART}(?:/{_PART})*"
)
_BASIC = re.compile(BASIC_NAME)
_TENANT = re.compile(r"([^.:]*)[.:]")
_OBJECT = re.compile(rf"(?:[^.:]+\.)?{OBJECT_PREFIX}[^:~]*")


def is_key_id(text: str) -> bool:
    """Whether a key can have this id."""
    return len(text) <= MAX_KEY_ID and _KEY_ID.fullmatch(text) is not None


def is_basic(key_id: str) -> bool:
    """Whether releases before 0.2.0 accept the id: up to 63 of a-z 0-9 . _ -, with no punctuation at its ends."""
    return _BASIC.fullmatch(key_id) is not None


def is_mount(path: str) -> bool:
    """Whether Vault's API can have a mount at this path. Some paths are Vault's own."""
    return len(path) <= MAX_MOUNT and _MOUNT.fullmatch(path) is not None


def join_key_id(mount: str, name: str) -> str:
    """The id of a key in a mount of Vault's API. `name` has no colon."""
    return name if mount == DEFAULT_MOUNT else f"{mount.replace('/', ':')}:{name}"


def split_key_id(key_id: str) -> tuple[str, str]:
    """Returns mount and name; the inverse of `join_key_id`."""
    mount, _, name = key_id.rpartition(":")
    return mount.replace(":", "/") or DEFAULT_MOUNT, name


def tenant_of(key_id: str) -> str:
    """The part of an id before its first dot or colon; empty if there is neither, and so no tenant."""
    found = _TENANT.match(key_id)
    return found[1] if found else ""


def join_object_id(tenant: str, unique: str) -> str:
    """The id of a KMIP object; `tenant` may be empty."""
    return f"{tenant}.{OBJECT_PREFIX}{unique}" if tenant else OBJECT_PREFIX + unique


def is_object_id(key_id: str) -> bool:
    """Whether a KMIP object can have this id."""
    return OBJECT_PREFIX in key_id and _OBJECT.fullmatch(key_id) is not None
