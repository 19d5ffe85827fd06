"""Requests with one item, or with many in `batch_input`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from qkms_node.api.batch import Batch, Item
from qkms_node.api.operations import Operation
from qkms_node.errors import InvalidField, QkmsError, Unidentified, detach
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.responses import Envelope, status_of
from qkms_node.frontends.vault.routes import VaultRequest, is_set

MAX_ITEMS = 1_000
PARTIAL_STATUS = "partial_failure_response_code"

_OF_THE_REQUEST = ("PERMISSION_DENIED", "KEY_NOT_FOUND", "KEY_DELETED")
"""Errors for which Vault refuses a batch as a whole."""

Results = list[dict[str, Any] | QkmsError]


class Items:
    """Serves the single or batched items of one path.

    `honoured`, `refused` and `notes` declare the fields of an item, as in Route.

    Args:
        failure_status: The HTTP status of a batch with failed items. Vault uses 400 for encrypt and decrypt, and
            200 elsewhere.
        failed: The fields that the result of a failed item has besides `error`.
    """

    def __init__(
        self,
        path: str,
        honoured: str,
        refused: Mapping[str, str] | None = None,
        notes: Mapping[str, str] | None = None,
        *,
        failure_status: int = 200,
        failed: Mapping[str, Any] | None = None,
    ) -> None:
        names = (*honoured.split(), "reference")
        self.declared = Declaration(f"batch_input of {path}", names, refused or {}, notes or {})
        self._honoured = frozenset(names)
        self._failure_status = failure_status
        self._failed = failed or {}

    async def serve[Request, Response](
        self,
        call: VaultRequest,
        operation: Operation[Request, Response],
        decode: Callable[[Body], Request],
        encode: Callable[[Response], dict[str, Any]],
    ) -> Envelope:
        """Answers a request with one call for each item. Raises QkmsError if it is refused as a whole."""
        return self.respond(call, await self.call_each(call, operation, decode, encode))

    def read(self, call: VaultRequest) -> Sequence[Body]:
        """The items of `batch_input`, or else the request as the only item. Raises InvalidField."""
        items = call.body.get("batch_input")
        if items is None:
            return [call.body]
        if not isinstance(items, list) or not set(map(type, items)) <= {dict}:
            raise InvalidField("batch_input", "must be a list of objects")
        if not 1 <= len(items) <= MAX_ITEMS:
            raise InvalidField("batch_input", f"has {len(items)} entries; it must be 1 to {MAX_ITEMS}")
        return items

    async def call_each[Request, Response](
        self,
        call: VaultRequest,
        operation: Operation[Request, Response],
        decode: Callable[[Body], Request],
        encode: Callable[[Response], dict[str, Any]],
    ) -> Results:
        """Runs one call for each item, and returns each item's encoded response or error."""
        results = await call.api.pipeline.run_batch(Batch(call.caller, self.decode_each(call, operation, decode)))
        return [each if isinstance(each, QkmsError) else encode(each) for each in results]

    def decode_each[Request, Response](
        self, call: VaultRequest, operation: Operation[Request, Response], decode: Callable[[Body], Request]
    ) -> list[Item]:
        """Returns each item with its request or its error. Raises InvalidField for a fault of the whole batch."""
        fields.integer(call.body, PARTIAL_STATUS)  # a wrong value must fail before the work
        items: list[Item] = []
        for item in self.read(call):
            try:
                is_plain = item is call.body or self._honoured.issuperset(item)
                items.append((operation, decode(item if is_plain else self._admit(item)), None))
            except QkmsError as error:
                items.append((operation, None, detach(error)))
        return items

    def respond(self, call: VaultRequest, results: Results) -> Envelope:
        """Builds the response from the results of `call_each`. Raises QkmsError if the whole request fails."""
        items = call.body.get("batch_input")
        if items is None:
            if isinstance(results[0], QkmsError):
                raise results[0].copy()
            return Envelope(results[0])
        errors = [result for result in results if isinstance(result, QkmsError)]
        if call.body.get(PARTIAL_STATUS) is None:
            for error in errors:
                if isinstance(error, Unidentified):  # clients log in again only after a 403
                    raise error.copy()
        if len(errors) == len(results):
            valid = [error for error in errors if error.code != "INVALID_FIELD"]
            if valid and all(error.code in _OF_THE_REQUEST for error in valid):
                raise valid[0].copy()
        if beside := [name for name in self.declared.honoured if call.body.get(name) not in (None, "", 0, "0")]:
            call.warnings.append(f"Ignored beside batch_input, whose items have their own: [{' '.join(beside)}]")
        shown = [{**self._failed, "error": r.message} if isinstance(r, QkmsError) else r for r in results]
        for item, result in zip(items, shown, strict=True):
            result["reference"] = item.get("reference") or ""
        return Envelope({"batch_results": shown}, self._choose_status(call, errors, len(results)))

    def _admit(self, item: Body) -> Body:
        """Returns the declared fields of an item; Vault ignores others without a warning."""
        undefined = self.declared.check(item, lambda name: is_set(item[name]))
        return {name: item[name] for name in item.keys() - undefined} if undefined else item

    def _choose_status(self, call: VaultRequest, errors: Sequence[QkmsError], count: int) -> int:
        """Returns the HTTP status of a batch.

        If all items have failed, and not all through the caller's fault, it is 429 or 5xx, so that clients retry.
        """
        if not errors:
            return 200
        if len(errors) == count:
            worst = max(map(status_of, errors))
            return worst if worst >= 429 else self._failure_status
        if call.body.get(PARTIAL_STATUS) is None:
            return self._failure_status
        if 200 <= (asked := fields.integer(call.body, PARTIAL_STATUS)) <= 599:
            return asked
        call.warnings.append(f"{PARTIAL_STATUS} must be 200 to 599; the status is {self._failure_status} instead")
        return self._failure_status
