"""Decides whether keys may be drawn from a link: by its status, its alarms, and its store. Pure."""

from qkms_node.service.qkd.monitoring.alarms import Alarm
from qkms_qkd.admission import AdmissionRules, admit_link
from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus


def refusal(
    rules: AdmissionRules, alarm: Alarm | None, min_store: int, peer: str, status: LinkStatus
) -> LinkError | None:
    """The reason to refuse, or None. `alarm`: forbids using the link; `min_store`: keys reserved for others."""
    try:
        admit_link(rules, status)
    except LinkError as error:
        return error
    if alarm is not None:
        return LinkError(
            status.source_kme,
            "QBER_TOO_HIGH",
            f"alarm {alarm.kind.name} is raised for the link to {peer}: {alarm.cause}; "
            "its keys are refused until the alarm clears; look for an eavesdropper, then check the fibre",
        )
    # A KME that reports no count may have keys; prefetched keys are already here.
    stored = status.stored_key_count
    if stored is None or stored > min_store or status.prefetched or (status.untried and not min_store):
        return None
    why = f"has {stored} keys for {peer} in store, and {min_store} are reserved for others"
    return LinkError(status.source_kme, "STORE_EXHAUSTED", why if stored else f"has no key for {peer} in store")
