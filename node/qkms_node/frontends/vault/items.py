"""Requests with one item, or with many in `batch_input`."""

from collections.abc import Callable, Sequence
from typing import Any

from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Operation, Request, Response
from qkms_node.api.pipeline import Pipeline
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.responses import Envelope, status_of

MAX_ITEMS = 1_000

Results = list[dict[str, Any] | QkmsError]


def read_items(body: Body) -> Sequence[Body]:
    """The items of `batch_input`, or else the request as the only item. Raises InvalidField."""
    items = body.get("batch_input")
    if items is None:
        return [body]
    if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
        raise InvalidField("batch_input", "must be a list of objects")
    if not 1 <= len(items) <= MAX_ITEMS:
        raise InvalidField("batch_input", f"has {len(items)} entries; it must be 1 to {MAX_ITEMS}")
    return items


async def call_each(
    pipeline: Pipeline,
    caller: Caller,
    operation: Operation[Request, Response],
    body: Body,
    decode: Callable[[Body], Request],
    encode: Callable[[Response], dict[str, Any]],
) -> Results:
    """Makes one call for each item of a request. Raises QkmsError if the request is refused as a whole."""
    calls: list[Call[Any, Response]] = []
    for item in read_items(body):
        try:
            calls.append(Call(caller, operation, decode(item)))
        except QkmsError as error:
            calls.append(Call(caller, operation, None))
            calls[-1].error = error
    await pipeline.run_all(calls)
    return [call.error or encode(call.response) for call in calls]


def build_envelope(body: Body, results: Results) -> Envelope:
    """Builds the response to all items of a request. Raises the QkmsError of a single item."""
    items = body.get("batch_input")
    if items is None:
        [result] = results
        if isinstance(result, QkmsError):
            raise result
        return Envelope(result)
    shown = []
    for item, result in zip(items, results, strict=True):
        data = {"error": result.message} if isinstance(result, QkmsError) else result
        shown.append(data | {"reference": item["reference"]} if item.get("reference") else data)
    return Envelope({"batch_results": shown}, _status(body, results))


def _status(body: Body, results: Results) -> int:
    """429 or 5xx, after which clients try again, if all items failed and not all by the caller's fault."""
    failures = [status_of(result) for result in results if isinstance(result, QkmsError)]
    if not failures:
        return 200
    if len(failures) < len(results):
        return fields.number(body, "partial_failure_response_code") or 400
    return max(failures) if max(failures) >= 429 else 400
