"""Rewrites the responses of `qkms-kme` into those of vendors' KMEs (docs/qkd/attach-kme.md). Pure."""

import msgspec

from qkms_chaos.simulation.cluster.qkd.plan import QkdPlan
from qkms_qkd.serving.messages import Response, encode_response, refusal

_UNKNOWN_COUNT = -1


def apply_quirks(plan: QkdPlan, operation: str, response: Response, is_spent: bool, uncollected: int) -> Response:
    """Returns what the plan's KME sends. `is_spent`: the request names a key that was collected before."""
    if response.status == 200:
        return (
            _rewrite_status(plan, response, uncollected)
            if operation == "status" and plan.protocol == "etsi014"
            else response
        )
    if is_spent and plan.spent_status != response.status:
        return Response(plan.spent_status)
    if plan.vendor_errors and response.code == "STORE_EXHAUSTED":
        return refusal(400, "Not enough keys in the buffer")
    if plan.vendor_errors and response.status >= 500:
        return refusal(500, "Internal Server Error")
    return response


def _rewrite_status(plan: QkdPlan, response: Response, uncollected: int) -> Response:
    status = msgspec.json.decode(response.body)
    if plan.key_count != "true":
        status["stored_key_count"] = {"zero": 0, "absent": _UNKNOWN_COUNT, "uncollected": uncollected}[
            plan.key_count
        ]
    if plan.look_alike:
        status |= {"source_KME_ID": "KME_A", "target_KME_ID": "KME_B"}
    if not plan.reports_qber:
        status.pop("status_extension", None)
    return encode_response(status)
