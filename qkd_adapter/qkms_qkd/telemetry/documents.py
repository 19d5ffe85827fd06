"""Finds single values in JSON and in Prometheus' text format. Pure.

A JSON selector is a JSON Pointer (RFC 6901), in which `name=value` also selects the element of a list that has
this member. A Prometheus selector is a metric's name, with labels in braces. A selector must match exactly one
value, because a second one may be that of another link.
"""

import re
from codecs import BOM_UTF8
from typing import Any, Literal, NamedTuple

import msgspec
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from qkms_qkd.unreadable import UNREADABLE

Format = Literal["json", "prometheus"]
Scalar = str | int | float | bool

MAX_METRIC_CHARACTERS = 64 * 1024
"""Limit on all lines of one metric, because the parser is slow."""
_POINTER = re.compile(r"(/([^~/]|~[01])*)+")
_SERIES = re.compile(r'[a-zA-Z_:][a-zA-Z0-9_:]*(\{\s*(\w+\s*=\s*"([^"\\\n]|\\.)*"\s*(,\s*|(?=\})))*\})?')


class TelemetryError(Exception):
    """A source gives no usable value; the message says why."""


class Found(NamedTuple):
    """A value, and when it was measured (Unix seconds) if the format says so."""

    value: Scalar
    time_s: float | None = None


def check_selector(document_format: Format, selector: str) -> None:
    """Raises TelemetryError unless the selector has the syntax of this format."""
    if document_format == "prometheus":
        _parse_selector(selector)
    elif not _POINTER.fullmatch(selector):
        raise TelemetryError("is no JSON Pointer, such as /status_extension/qber; for a metric, set format")


def find(document_format: Format, document: bytes, selector: str) -> Found:
    """Returns the one value that a valid selector matches. Raises TelemetryError."""
    return _find_metric(document, selector) if document_format == "prometheus" else _find_field(document, selector)


def normalize(value: Scalar) -> str:
    """The text by which values are compared, so that 1, 1.0 and "1" are equal, and so are true and "True"."""
    return str(value).lower().removesuffix(".0")


def _find_field(document: bytes, pointer: str) -> Found:
    try:
        value = msgspec.json.decode(document.removeprefix(BOM_UTF8))
    except UNREADABLE:
        raise TelemetryError("the response is not JSON") from None
    for escaped in pointer.split("/")[1:]:
        segment = escaped.replace("~1", "/").replace("~0", "~")
        matches = _list_children(value, segment)
        if len(matches) != 1:
            raise TelemetryError(f"{pointer} has {len(matches) or 'no'} matches at {segment!r}")
        [value] = matches
    if not isinstance(value, Scalar):
        raise TelemetryError(f"{pointer} is {'null' if value is None else 'not a single value'}")
    return Found(value)


def _list_children(parent: Any, segment: str) -> list[Any]:
    if isinstance(parent, dict):
        return [parent[segment]] if segment in parent else []
    if not isinstance(parent, list):
        return []
    name, is_filter, wanted = segment.partition("=")
    if not is_filter:
        return [child for index, child in enumerate(parent) if str(index) == segment]
    members = ((child, child.get(name)) for child in parent if isinstance(child, dict))
    return [child for child, member in members if isinstance(member, str | int) and str(member) == wanted]


def _find_metric(document: bytes, selector: str) -> Found:
    wanted = _parse_selector(selector)
    # Without comments: the parser would rename a counter.
    lines = "\n".join(re.findall(rf"(?m)^[ \t]*{wanted.name}[{{ \t].*", document.decode(errors="replace")))
    if len(lines) > MAX_METRIC_CHARACTERS:
        raise TelemetryError(f"the series of {wanted.name} have over {MAX_METRIC_CHARACTERS} characters")
    matches = [sample for sample in _parse(lines) if wanted.labels.items() <= sample.labels.items()]
    if len(matches) != 1:
        raise TelemetryError(f"{selector} matches {len(matches) or 'no'} series")
    [match] = matches
    return Found(match.value, None if match.timestamp is None else float(match.timestamp))


def _parse_selector(selector: str) -> Sample:
    if not _SERIES.fullmatch(selector):
        raise TelemetryError('is no metric with optional labels, such as qkd_qber{link="a-b"}')
    return _parse(f"{selector} 0")[0]


def _parse(text: str) -> list[Sample]:
    try:
        return [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    except ValueError, LookupError, OverflowError:
        raise TelemetryError("the metric is not in Prometheus' text format") from None
