"""Names the periods that a search of the audit could not see, because no node has their records any more.

It reads little more than the search did. `coverage` has the stricter proof that a destruction needs.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import product

from qkms.plurals import count_of
from qkms.v1 import audit_pb2 as pb
from qkms_client.codec import decode_access as decode
from qkms_client.consistency import STALE_OK
from qkms_client.errors import QkmsError
from qkms_client.flows.audit.backwards import BackwardScan, position_of
from qkms_client.flows.audit.coverage import count_unrecorded, find_new_log, lacks_anchored_calls, query_all
from qkms_client.flows.audit.missing import describe_gap, find_missing
from qkms_client.flows.audit.queries import audit_filter, audit_heads, audit_page
from qkms_client.flows.cluster.census import Census
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.failures.outdated import is_cut_off
from qkms_client.transport.flow import Flow
from qkms_client.types.access import AuditChain, AuditKey

_MAY_HAVE_CREATED = ("OK", "OUTCOME_UNKNOWN", "CANCELLED")
_MAX_NAMED = 5
_DELEGATIONS = {
    "CreateToken": ("tokens/", "a token's calls need a search with it as the credential"),
    "CreateGrant": ("grants/", "the calls under a grant need a search with its grantee as the principal"),
}


def list_gaps(
    shared: SharedState,
    chain: AuditChain,
    nodes: Mapping[str, str],
    census: Census | None,
    start: datetime | None,
    end: datetime | None,
    timeout: float | None,
    *,
    bisects: bool,
    credential: str = "",
) -> Flow[list[str]]:
    """Returns a sentence for each gap between `start` and `end`.

    `nodes` has the name of each node that was read, by its id. `census` is None if the caller chose one node.
    With `bisects`, the period is found by bisection. That suits a search that has read only a part of the logs,
    because a node without summaries of its files would otherwise read them all. A search for a `credential`
    also misses the calls of the tokens and grants that were created with it.
    """
    gaps: list[str] = []
    try:
        if chain is AuditChain.MUTATIONS:
            for missing in (yield from find_missing(shared, nodes.values(), start, end, timeout)):
                advice = "see your archives" if missing.expired else "run qkms audit verify"
                gaps.append(f"{describe_gap(missing)} are not at {', '.join(nodes)}; {advice}")
            return gaps
        beginnings = {}
        for node, name in nodes.items():
            if beginning := (yield from _find_late_beginning(shared, chain, name, start, timeout)):
                beginnings[node] = beginning
                gaps.append(f"{node} has archived or deleted its calls before {_format(beginning)}")
            lost = yield from _list_unrecorded_calls(shared, name, start, end, timeout, bisects=bisects)
            gaps += [f"{node} {gap}" for gap in lost]
        listed = yield from call(
            shared, pb.ListAnchorsRequest(), pb.ListAnchorsResponse, consistency=STALE_OK, timeout=timeout
        )
        keys = [decode.audit_key(each) for each in listed.keys]
        if is_cut_off(listed.header):
            gaps.append(
                f"it is unknown whether anchored calls were lost, because {listed.header.node_id} has no quorum "
                "and may lack the newest anchors"
            )
        for node, name in nodes.items():
            own = [key for key in keys if key.node_id == node]
            # The time before a late beginning is reported already, and its anchors cannot be compared.
            if begun := (
                yield from find_new_log(shared, name, own, beginnings.get(node, start), timeout, STALE_OK)
            ):
                gaps.append(f"{node} began a new log at {_format(begun)}, and lacks its earlier calls")
            elif (yield from lacks_anchored_calls(shared, name, own, timeout, STALE_OK)):
                gaps.append(f"{node} lacks calls that it has anchored, as after a rebuild or a rolled-back disk")
        gaps += yield from _list_former_members(shared, nodes, keys, census, start, timeout)
        for name, method in product(nodes.values(), _DELEGATIONS) if credential else ():
            gaps += yield from _list_delegations(shared, name, method, credential, end, timeout)
    except QkmsError as error:
        gaps.append(f"it is unknown whether the logs cover the whole period: {error}")
    return gaps


def _list_unrecorded_calls(
    shared: SharedState,
    name: str,
    start: datetime | None,
    end: datetime | None,
    timeout: float | None,
    *,
    bisects: bool,
) -> Flow[list[str]]:
    gaps = []
    heads = yield from audit_heads(shared, name, timeout)
    if heads.failure:
        gaps.append(f"has a failing audit log ({heads.failure})")
    wanted = audit_filter("", "audit/resumed", "", "", "", start, end)
    scan = BackwardScan(shared, AuditChain.CALLS, wanted, name, 1_000, timeout, heads.calls.length)
    if bisects:
        yield from scan.narrow()
    for record in (yield from scan.read_all()):
        if record.time and not record.damage and (lost := count_unrecorded(record)):
            gaps.append(f"could not record {count_of(lost, 'call')} before {_format(record.time)}")
    return gaps


def _list_delegations(
    shared: SharedState,
    name: str,
    method: str,
    credential: str,
    end: datetime | None,
    timeout: float | None,
) -> Flow[list[str]]:
    """Ignores the search's start and filters, which may hide the creation of a token or grant, but not its use."""
    collection, advice = _DELEGATIONS[method]
    wanted = audit_filter("", f"PolicyService/{method}", "", "", "", None, end, credential=credential)
    heads = yield from audit_heads(shared, name, timeout)
    scan = BackwardScan(shared, AuditChain.CALLS, wanted, name, 1_000, timeout, heads.calls.length)
    yield from scan.narrow()
    created = (each for each in (yield from scan.read_all()) if each.code in _MAY_HAVE_CREATED and not each.damage)
    names = list(dict.fromkeys(each.resource for each in created if each.resource.startswith(collection)))
    if not names:
        return []
    listed = ", ".join(names[:_MAX_NAMED])
    if len(names) > _MAX_NAMED:
        listed += f" and {len(names) - _MAX_NAMED} more (method {method})"
    return [f"this credential has created {listed}; {advice}"]


def _list_former_members(
    shared: SharedState,
    nodes: Mapping[str, str],
    keys: Sequence[AuditKey],
    census: Census | None,
    start: datetime | None,
    timeout: float | None,
) -> Flow[list[str]]:
    """Audit keys stay in the ledger, so they reveal the logs of former members."""
    if census is None or census.error is not None:
        return []
    former = {key.node_id for key in keys} - {*census.names, *census.excluded, *census.witnesses}
    if former and start is not None:
        name = next(iter(nodes.values()))
        removals = yield from query_all(shared, name, AuditChain.MUTATIONS, timeout, method="remove_member")
        last = {each.resource.partition("/")[2]: each.time for each in removals if each.time and not each.damage}
        former -= {node for node, time in last.items() if time < start}
    return [f"{node} is no longer a member, so its calls were not searched" for node in sorted(former)]


def _find_late_beginning(
    shared: SharedState, chain: AuditChain, name: str, start: datetime | None, timeout: float | None
) -> Flow[datetime | None]:
    """Returns the time of a node's oldest record, if records since `start` may have preceded it."""
    anything = audit_filter("", "", "", "", "", None, None)
    records, _, _ = yield from audit_page(shared, chain, anything, name, "", 1, timeout)
    for oldest in records:
        if position_of(oldest) > 1 and oldest.time and (start is None or oldest.time >= start):
            return oldest.time
    return None


def _format(time: datetime) -> str:
    return time.isoformat(timespec="seconds")
