"""Mutations with a field that the client looks up or draws, so that it differs when a caller repeats the call."""

from qkms_client.errors import RequestIdReused
from qkms_client.transport.call import Rules, call
from qkms_client.transport.flow import Flow, Pause
from qkms_client.transport.methods import Request, Response


def call_or_replay(
    rules: Rules, request: Request, response: type[Response], own_field: str | None, timeout: float | None
) -> Flow[Response]:
    """Like `call`. If the request has taken effect with another value of `own_field`, sets that and replays it.

    `own_field` is None if the caller has given every value: another one is then a mistake, and raised.
    """
    start = (yield Pause(0)).time
    try:
        return (yield from call(rules, request, response, timeout=timeout))
    except RequestIdReused as error:
        if own_field is None or (first := error.metadata.get(own_field)) is None:
            raise
    is_bytes = isinstance(getattr(request, own_field), bytes)
    setattr(request, own_field, bytes.fromhex(first) if is_bytes else int(first))
    spent = (yield Pause(0)).time - start
    left = (rules.timeout if timeout is None else timeout) - spent
    return (yield from call(rules, request, response, timeout=left))
