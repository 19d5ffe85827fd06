"""The messages between a node and its worker processes: lists of tagged values, in MessagePack.

Not pickle: a worker may run a vendor's library, and what it returns must not be able to run code in the node.
"""

import inspect
import pkgutil
import sys
from collections.abc import Callable, Iterable
from dataclasses import astuple
from pathlib import Path
from typing import Any

import msgspec

from qkms_node.keys.schemes.scheme import SignatureOptions
from qkms_node.keys.secret import Secret


def encode(values: Iterable[object]) -> bytes:
    """Encodes plain values, paths, signing options, secrets, exceptions, and functions by name."""
    return msgspec.msgpack.encode([_tag(value) for value in values])


def decode_call(message: bytes) -> list[Any]:
    """Decodes a message of the node."""
    return [
        pkgutil.resolve_name(content) if tag == "function" else _untag(tag, content)
        for tag, content in msgspec.msgpack.decode(message)
    ]


def decode_result(message: bytes) -> list[Any]:
    """Decodes a message of a worker. Raises EOFError if it is malformed."""
    try:
        return [_untag(tag, content) for tag, content in msgspec.msgpack.decode(message)]
    except Exception:
        raise EOFError("a worker sent a malformed message") from None


def _tag(value: object) -> tuple[str, object]:
    kind = type(value)
    if isinstance(value, Secret):
        return "secret", (kind.__module__, kind.__name__, bytes(value.reveal()))
    if isinstance(value, Exception):
        return "error", (kind.__module__, kind.__name__, str(value))
    if isinstance(value, SignatureOptions):
        return "options", astuple(value)
    if isinstance(value, Path):
        return "path", str(value)
    return ("function", _name(value)) if callable(value) else ("plain", value)


def _name(function: Callable[..., Any]) -> str:
    """Returns the name by which a worker finds a function, as `module:function`.

    A method is named `module:owner.method`. Its object must have an attribute `name`, which is the name of that
    object in the module.
    """
    owner = f"{vars(function.__self__)['name']}." if inspect.ismethod(function) else ""
    return f"{function.__module__}:{owner}{function.__name__}"


def _untag(tag: str, content: Any) -> Any:
    if tag not in ("secret", "error"):
        return SignatureOptions(*content) if tag == "options" else Path(content) if tag == "path" else content
    module, name, data = content
    kind = getattr(sys.modules.get(module), name, None)
    if tag == "secret" and isinstance(kind, type) and issubclass(kind, Secret):
        return kind(data)
    if isinstance(kind, type) and issubclass(kind, Exception):
        return kind.__new__(kind, data)  # with its text, whatever its constructor takes
    return RuntimeError(name)
