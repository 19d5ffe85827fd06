"""Converts short forms of resource names to full names."""

from uuid import UUID, uuid5

from qkms_client.types.arguments import plain_text
from qkms_client.types.keys import Key, KeyVersion


def key_name(key: str | Key) -> str:
    """Converts `payments`, `keys/payments` or a Key to `keys/payments`."""
    if isinstance(key, Key):
        return key.name
    return "keys/" + key.removeprefix("keys/")


def version_name(key: str | Key | KeyVersion, version: int | None) -> str:
    """The name of a version, from a key and a number, or from a KeyVersion alone.

    Raises ValueError if the number is missing.
    """
    if isinstance(key, KeyVersion):
        return key.name
    if version is None:
        raise ValueError(f"pass the number of the version of {key_name(key)}")
    return f"{key_name(key)}/versions/{version}"


def needed_version(version: int | None, known: int | None, what: str) -> int:
    """The given version, else the one of a result. Raises ValueError if there is neither."""
    number = known if version is None else version
    if not number:
        raise ValueError(f"pass the version that made this {what} as version=, or pass the whole result")
    return number


def session_id(session: str | UUID) -> str:
    """Converts a UUID, its text, or `sessions/{uuid}` to the canonical UUID. Raises ValueError."""
    text = str(plain_text(session)).removeprefix("sessions/")
    try:
        return str(UUID(text))
    except ValueError:
        raise ValueError(f"{text!r} is not a session id: it must be a UUID") from None


def request_id(value: str | UUID) -> str:
    """Converts a UUID or its text to the canonical UUID. Raises ValueError."""
    try:
        return str(UUID(str(plain_text(value))))
    except ValueError:
        raise ValueError(f"{value!r} is not a request_id: it must be a UUID") from None


def derive_request_id(whole: str, part: str) -> str:
    """Returns the request id of one part of a task, which is the same whenever the task is repeated."""
    return str(uuid5(UUID(whole), part))
