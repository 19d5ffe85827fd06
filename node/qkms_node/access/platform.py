"""What a platform identity may do at most. Pure.

A token issuer or the CA of a foreign trust domain chooses the names of its workloads. So whatever rules, grants
and `access.admin` say about a name, such a caller only uses and manages keys, and monitors the cluster. An action
that concerns no key is refused until it is listed in `WORKLOAD_ACTIONS`.
"""

from qkms.access_patterns import WORKLOAD_ACTIONS
from qkms_node.access.policy import Decision, Explanation, Reason
from qkms_node.errors import QkmsError

RULE = "platform identity"
"""Stands in place of a rule in the audit record of a refusal."""


def is_administration(action: str, decision: Decision) -> bool:
    """Whether a platform identity must be refused, whatever the decision of the rules is."""
    return action not in WORKLOAD_ACTIONS or decision.reason is Reason.ADMIN


def confine(action: str, explanation: Explanation) -> Explanation:
    """Turns an explanation into a denial if the action is one that a platform identity may never perform."""
    if not is_administration(action, explanation.decision):
        return explanation
    return Explanation(Decision(False, Reason.PLATFORM, RULE), explanation.considered)


def refuse_administration(principal: str, platform: str, action: str) -> QkmsError:
    """The error for a platform identity that attempts an action of operators."""
    advice = "use a certificate of the cluster's CA"
    if action == "certificates.renew":
        advice = "log in again" if platform.startswith("issuers/") else "get a new certificate from its own CA"
    return QkmsError(
        "PERMISSION_DENIED",
        f"{principal} may not {action}: it is a platform identity of {platform}, and no rule can allow it that; "
        f"{advice}",
        principal=principal,
        action=action,
        platform=platform,
    )
