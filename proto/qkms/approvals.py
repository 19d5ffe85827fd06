"""What nodes and clients share about approvals by a second person."""

SETTING = "access.approvers"
"""Also stands in place of a rule, in the error and the audit record of a call that lacks its approval."""
APPROVAL = "approval"
"""The name of the id to approve, in the metadata of an error or an audit record."""
LIFETIME_S = 600.0
"""How long a request waits for a decision, and how long that lasts. A prepared restore is kept as long."""


def describe_wait(approval_id: str) -> str:
    """Returns what a program says while its call waits. The id comes last, where scripts look for it."""
    return (
        f"waiting for a second person, for up to {LIFETIME_S / 60:g} minutes, to run: qkms approve {approval_id}"
    )
