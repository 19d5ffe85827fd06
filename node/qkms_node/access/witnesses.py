"""What the certificate of a witness may do at other nodes. Pure.

A witness may stand where nobody would keep a root. So whatever rules, grants and `access.admin` say about its
name, it only renews its certificate and finds the members.
"""

from qkms_node.access.policy import Decision, Explanation, Reason
from qkms_node.errors import QkmsError

RULE = "witness"
"""Stands in place of a rule in the audit record of a refusal."""
ACTIONS = frozenset({"certificates.renew", "cluster.endpoints"})


def confine_witness(action: str, explanation: Explanation) -> Explanation:
    """Turns an explanation into a denial unless the action is one of the few that a witness may perform."""
    if action in ACTIONS:
        return explanation
    return Explanation(Decision(False, Reason.WITNESS, RULE), explanation.considered)


def refuse_witness(principal: str, method: str) -> QkmsError:
    """The error for a witness that calls any other method."""
    return QkmsError(
        "PERMISSION_DENIED",
        f"{principal} may not call {method}: it is a witness, and no rule can allow it that; use the certificate "
        "of an operator or a service",
        principal=principal,
    )
