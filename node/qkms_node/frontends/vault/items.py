"""Requests with one item, or with many in `batch_input`."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from google.protobuf.message import Message

from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.answers import Answer, status_of
from qkms_node.frontends.vault.fields import Body
from qkms_node.rpc.local_calls import LocalCalls

MAX_ITEMS = 1_000

Results = list[dict[str, Any] | QkmsError]


def items_of(body: Body) -> Sequence[dict[str, Any]] | None:
    """The items of `batch_input`; None if there is none. Raises InvalidField."""
    items = body.get("batch_input")
    if items is None:
        return None
    if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
        raise InvalidField("batch_input", "must be a list of objects")
    if not 1 <= len(items) <= MAX_ITEMS:
        raise InvalidField("batch_input", f"has {len(items)} entries; it must be 1 to {MAX_ITEMS}")
    return items


async def answer_each(body: Body, work: Callable[[Sequence[Body]], Awaitable[Results]]) -> Answer:
    """Answers all items of a request with the results of `work`. Raises the QkmsError of a single item."""
    items = items_of(body)
    if items is None:
        [result] = await work([body])
        if isinstance(result, QkmsError):
            raise result
        return Answer(result)
    results = await work(items)
    shown = []
    for item, result in zip(items, results, strict=True):
        data = {"error": result.message} if isinstance(result, QkmsError) else result
        shown.append(data | ({"reference": item["reference"]} if item.get("reference") else {}))
    return Answer({"batch_results": shown}, _status(body, results))


def _status(body: Body, results: Results) -> int:
    """As in Vault: 5xx, after which clients try again, if all items failed and not all by the caller's fault."""
    failures = [status_of(result) for result in results if isinstance(result, QkmsError)]
    if not failures:
        return 200
    if len(failures) < len(results):
        return fields.number(body, "partial_failure_response_code") or 400
    return max(failures) if max(failures) >= 500 else 400


async def call_each(
    calls: LocalCalls,
    principal: str,
    method: str,
    items: Sequence[Body],
    make: Callable[[Body], Message],
    read: Callable[[Any], dict[str, Any]],
) -> Results:
    """Makes one call for each item, all at once."""
    requests = [attempted(make, item) for item in items]
    good = [request for request in requests if isinstance(request, Message)]
    answers = iter(await calls.calls(principal, method, good))
    results = [next(answers) if isinstance(request, Message) else request for request in requests]
    return [result if isinstance(result, QkmsError) else read(result) for result in results]


def attempted(make: Callable[[Body], Any], item: Body) -> Any:
    """What `make` returns, or the QkmsError that it raises."""
    try:
        return make(item)
    except QkmsError as error:
        return error
