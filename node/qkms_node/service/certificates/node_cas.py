"""Finds the intermediate CAs of each node, and ends or reports those that have outlived their node.

There are two sources. The ledger lists what each member has reported. The node's `tls.ca` has the intermediates
that the root had signed when that file was copied, each named after its node. So it also tells the first CA of a
member that died before it could report one, or that replaced it before cluster version 22.
"""

from collections.abc import Iterator, Sequence
from math import inf

from qkms.findings import Report, join_with_and
from qkms.pki.intermediates import Intermediate
from qkms.sentences import Text
from qkms_node.ledger.certificates.matching import find_revoked_issuer, key_of, node_principal
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.certificates.revocations import is_revocable, list_dependents, select_unknown
from qkms_node.ledger.state import State


def list_cas(state: State, named: Sequence[Intermediate], node_id: str) -> list[str]:
    """Returns the key hash of every CA that a node with this id has held, whether it is still a member or not."""
    listed = (ca_key for holder, ca_key in _list_recorded(state) if holder == node_id)
    return list(dict.fromkeys([*listed, *(each.key_hash for each in named if each.is_for(node_id))]))


def find_holder(state: State, named: Sequence[Intermediate], ca_key: str) -> str:
    """Returns the id of the node that holds or has held a CA, or nothing."""
    holders = [*_list_recorded(state), *((each.node, each.key_hash) for each in named)]
    return next((node_id for node_id, each in holders if each == ca_key), "")


def select_missed(state: State, named: Sequence[Intermediate]) -> Iterator[tuple[str, Selector]]:
    """Yields what the removal of each former member would have revoked, if the ledger had listed all its CAs."""
    for ca in _list_strays(state, named):
        for node_id in filter(ca.is_for, state.former_members):
            if ca.sign_ms < _find_end_ms(state, node_id) and is_revocable(state, ca.key_hash):
                yield node_id, select_unknown(state, ca.key_hash)


def list_valid_cas(state: State, named: Sequence[Intermediate]) -> list[Report]:
    """Reports each CA that can still issue certificates although its node is gone, until it is revoked."""
    holders = {each.key_hash: each.node for each in _list_strays(state, named)}
    for node_id, former in state.former_members.items():
        holders |= dict.fromkeys(former.settings.cas if former.settings else (), node_id)
    reports = []
    for ca_key, node_id in sorted(holders.items()):
        if find_revoked_issuer(state, [ca_key]):
            continue
        steps = [f"run qkms cert revoke --issuer {ca_key} --keep-known"]
        if dependents := list_dependents(state, ca_key):
            steps.insert(0, f"first move {join_with_and(dependents)} to another CA (docs/operate/certificates.md)")
        reports.append(
            Report("removed-ca-valid", Text(f"a CA of the former {node_id} is still valid", *steps), node_id)
        )
    return reports


def _list_recorded(state: State) -> Iterator[tuple[str, str]]:
    former = ((node_id, each.settings) for node_id, each in state.former_members.items())
    for node_id, settings in (*state.member_settings.items(), *former):
        yield from ((node_id, ca_key) for ca_key in (settings.cas if settings else ()))


def _list_strays(state: State, named: Sequence[Intermediate]) -> Iterator[Intermediate]:
    """Yields the valid CAs that the ledger does not list, and that cannot be those of a present member."""
    recorded = {ca_key for _, ca_key in _list_recorded(state)}
    for ca in named if state.members else ():
        if ca.key_hash in recorded or ca.expire_ms <= state.time_ms or find_revoked_issuer(state, [ca.key_hash]):
            continue
        ends = (_find_end_ms(state, node_id) for node_id in filter(ca.is_for, state.members))
        if ca.sign_ms < min(ends, default=inf):
            yield ca


def _find_end_ms(state: State, node_id: str) -> int:
    """Returns when a node with this id was last removed, or replaced in a restore; 0 if none ever was."""
    revocation = state.revocations.get(key_of(Selector(principal=node_principal(node_id))))
    return revocation.selector.issued_before_ms if revocation else 0
