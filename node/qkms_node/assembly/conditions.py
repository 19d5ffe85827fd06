"""Reports each condition of SECURITY.md that this node can see its operator has not met.

docs/internals/guarantees.md lists all conditions. A development cluster meets few, and claims none.
"""

from collections.abc import Iterator, Mapping, Sequence
from heapq import nsmallest

from qkms.findings import Report, join_with_and, report_all
from qkms.pki.development import is_development_ca
from qkms_node.access.rule_warnings import MAX_WARNINGS, RuleWarnings
from qkms_node.assembly.classical_parts import check_classical_parts
from qkms_node.assembly.unusable_files import list_unusable_files
from qkms_node.config.disk_secrets import check_secret_files
from qkms_node.config.node import Config
from qkms_node.config.safeguards import check_safeguards
from qkms_node.config.sections import Member
from qkms_node.ledger.sites.topology import get_declaration, read_topology
from qkms_node.ledger.state import State, voters
from qkms_node.service.enrolment.renewal import Certificates
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.links import Links


class Conditions:
    """Checks them anew for each status, because files and rules change while the node runs."""

    def __init__(
        self,
        config: Config,
        store: LedgerStore,
        rules: RuleWarnings,
        certificates: Certificates,
        links: Sequence[Links],
    ) -> None:
        self._config = config
        self._store = store
        self._rules = rules
        self._certificates = certificates
        self._links = links
        self._is_development = is_development_ca(config.tls.ca)

    def list_findings(self) -> Iterator[Report]:
        """Yields nothing in a development cluster."""
        if self._is_development:
            return
        yield from check_secret_files(self._config)
        yield from list_unusable_files(self._config)
        yield from check_safeguards(self._config)
        yield from report_all("ca-key-on-node", self._certificates.describe_root_key())
        foreign = tuple(f"spiffe://{domain.name}/" for domain in self._config.tls.trust_domains)
        yield from check_holders(self._rules.reserved_holders, foreign)
        with self._store.view() as state:
            members = check_witnesses(state) + check_site_votes(state) + check_addresses(state, self._config.me)
            issuers = list(state.issuers)
            keys = list(state.keys.counts["classical"])
        yield from members
        yield from check_classical_parts(self._config, issuers, set(self._list_groups()), keys)

    def _list_groups(self) -> Iterator[tuple[str, str]]:
        for links in self._links:
            for peer in links.peers:
                answers = links.list_answers(peer)
                yield from ((kme, status.tls_group) for kme, status in answers.items() if status.tls_group)


def check_holders(holders: Mapping[str, Sequence[str]], foreign: tuple[str, ...]) -> Iterator[Report]:
    """Reports the principals that hold reserved actions although they are not operators.

    Args:
        holders: The reserved actions that each pattern of principals holds.
        foreign: The prefixes of principals that can never administer, which are not reported.
    """
    for pattern in nsmallest(MAX_WARNINGS, (each for each in holders if not each.startswith(foreign))):
        actions = join_with_and(holders[pattern])
        if "*" in pattern:
            text = f"principals that match {pattern} have permission for {actions}, even if they are not operators"
        else:
            text = f"{pattern} is not an operator, but has permission for {actions}"
        yield Report("reserved-permission", text)


def check_witnesses(state: State) -> list[Report]:
    """Reports witnesses that are not a minority of the voters."""
    voting = voters(state)
    witnesses = sorted(voting.intersection(get_declaration(state).witnesses))
    if not witnesses or 2 * len(witnesses) < len(voting):
        return []
    text = f"witnesses have {len(witnesses)} of the {len(voting)} votes ({', '.join(witnesses)})"
    return [Report("too-many-witnesses", f"{text}, so the ledger's time depends on their clocks")]


def check_site_votes(state: State) -> list[Report]:
    """Reports each site whose loss would stop writes, although a witness is there to prevent that."""
    voting = voters(state)
    topology = read_topology(state)
    if voting.isdisjoint(topology.witnesses) or topology.count_sites(topology.custodians) < 2:
        return []
    found = []
    for site, members in topology.sites.items():
        local = sorted(voting.intersection(members))
        if 2 * len(local) >= len(voting):
            text = f"site {site} has {len(local)} of the {len(voting)} voters ({', '.join(local)})"
            found.append(Report("sites-unbalanced", f"{text}, so writes stop if it fails, despite the witness"))
    return found


def check_addresses(state: State, me: Member) -> list[Report]:
    """Reports a node that has moved, while the other members still call it at its recorded addresses."""
    record = state.members.get(me.id)
    if record is None or len(state.members) == 1:
        return []
    recorded = f"{record.raft_address} and {record.rpc_address}"
    configured = f"{me.raft_address} and {me.rpc_address}"
    if recorded == configured:
        return []
    text = f"node.toml gives this node the addresses {configured}, but the cluster has recorded {recorded}"
    return [Report("address-unrecorded", text)]
