"""Names the CAs that a removal cannot revoke by itself, because that would lock out services. Pure."""

from qkms.findings import Report, join_with_and
from qkms.sentences import Text
from qkms_node.ledger.certificates.matching import find_revoked_issuer
from qkms_node.ledger.certificates.revocations import list_dependents
from qkms_node.ledger.state import State


def list_valid_cas(state: State) -> list[Report]:
    """Reports each former member whose CA can still issue certificates, until an operator revokes it."""
    reports = []
    for node_id, former in sorted(state.former_members.items()):
        ca_key = former.settings.ca_key if former.settings else None
        if not ca_key or find_revoked_issuer(state, [ca_key]):
            continue
        steps = [f"run qkms cert revoke --issuer {ca_key} --keep-known"]
        if dependents := list_dependents(state, ca_key):
            steps.insert(0, f"first move {join_with_and(dependents)} to another CA (docs/operate/certificates.md)")
        text = Text(f"the CA of the removed {node_id} is still valid", *steps)
        reports.append(Report("removed-ca-valid", text, node_id))
    return reports


def list_unknown_cas(state: State) -> list[str]:
    """Returns the members that sign with a CA which the ledger does not know, and so can never revoke or report.

    That is the root's key, or the intermediate of a node that has not run at cluster version 21.
    """
    settings = sorted(state.member_settings.items())
    return [name for name, each in settings if "signing" in each.duties and not each.ca_key]
