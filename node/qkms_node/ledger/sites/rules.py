"""Rules for commands on the topology, and for what adding and removing a member changes in it."""

from collections.abc import Iterator

from msgspec.structs import replace

from qkms_node.ledger.commands import BootstrapTopology, DeclareTopology, Outcome, ReportAttachment
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.exposure import mark_used
from qkms_node.ledger.roots.path import explain_split
from qkms_node.ledger.sites.records import DeclarationRecord, RootPolicy
from qkms_node.ledger.sites.topology import (
    DECLARATION,
    SITE_NAME,
    Topology,
    derive_topology,
    get_declaration,
    read_topology,
)
from qkms_node.ledger.state import Refusal, State

MAX_SITES = 64
MAX_LINKS = 256


@applies(BootstrapTopology)
def bootstrap_topology(state: State, command: BootstrapTopology) -> Outcome:
    """Records the first declaration; changes nothing if there is one."""
    if state.declarations:
        return Outcome(state.revision, note="already declared")
    _check(state, command.declaration)
    _declare(state, command.declaration)
    return Outcome(state.revision + 1, changed=True)


@applies(DeclareTopology)
def declare_topology(state: State, command: DeclareTopology) -> Outcome:
    """Replaces the declaration, if the caller has read the current one."""
    if not state.members:
        raise Refusal("NOT_FOUNDED", "the first leader has not recorded the members yet; try again")
    known = get_declaration(state)
    if command.declaration.revision != known.revision:
        raise Refusal(
            "TOPOLOGY_CONFLICT",
            f"the topology has revision {known.revision}, not {command.declaration.revision}; "
            "read it (qkms sites) and decide again",
            expected=command.declaration.revision,
            actual=known.revision,
        )
    declaration = replace(command.declaration, witnesses=known.witnesses)
    if declaration == known:
        return Outcome(state.revision, note="already declared")
    _check(state, declaration)
    _declare(state, declaration)
    return Outcome(state.revision + 1, changed=True)


@applies(ReportAttachment)
def report_attachment(state: State, command: ReportAttachment) -> Outcome:
    """Records a member's attachment."""
    if command.node_id not in state.members:
        raise Refusal("NOT_A_MEMBER", f"{command.node_id} is no member of this cluster", node_id=command.node_id)
    if state.attachments.get(command.node_id) == command.attachment:
        return Outcome(state.revision, note="already reported")
    state.attachments[command.node_id] = command.attachment
    _reseed_if_split(state)
    return Outcome(state.revision + 1, changed=True)


def _check(state: State, declaration: DeclarationRecord) -> None:
    """Refuses with TOPOLOGY_INVALID a declaration that does not fit the members."""
    for problem in find_problems(state, declaration):
        raise Refusal("TOPOLOGY_INVALID", problem)


def place_member(state: State, node_id: str, site: str, witness: bool) -> None:
    """Declares the site of a member that is being added, and whether it is a witness; or refuses."""
    topology = read_topology(state)
    known = topology.declaration
    if not site and not witness:
        if known.links is not None:
            names = ", ".join(topology.sites)
            raise Refusal("TOPOLOGY_INVALID", f"{node_id} needs a site (--site), such as one of {names}")
        return
    # The name of a discovered site may change, so its members are declared as well.
    sites = {**known.sites, site: (*topology.sites.get(site, ()), node_id)} if site else known.sites
    if len(sites) > MAX_SITES:
        raise Refusal("TOPOLOGY_INVALID", f"there are {MAX_SITES} sites already; remove one (qkms sites remove)")
    witnesses = (*known.witnesses, node_id) if witness else known.witnesses
    _declare(state, replace(known, sites=sites, witnesses=witnesses))


def forget_member(state: State, node_id: str) -> None:
    """Deletes a removed member from the topology. Its site and the links stay, for a replacement."""
    state.attachments.pop(node_id, None)
    for other, attachment in list(state.attachments.items()):
        if node_id in attachment.links:
            links = {peer: kme for peer, kme in attachment.links.items() if peer != node_id}
            state.attachments[other] = replace(attachment, links=links)
    known = get_declaration(state)
    sites = {site: tuple(n for n in nodes if n != node_id) for site, nodes in known.sites.items()}
    rest = replace(known, sites=sites, witnesses=tuple(n for n in known.witnesses if n != node_id))
    if rest != known:
        _declare(state, rest)


def adopt_preferences(own: Topology, lost: DeclarationRecord) -> DeclarationRecord:
    """Returns a new cluster's declaration, with the root policy and preferred site of the lost cluster added.

    The stricter of the two declared root policies wins. But a new cluster without any KME does not adopt the lost
    policy, because it might then be unable to seed a root. The lost cluster's preferred site is adopted if the new
    cluster prefers none, and has declared a site of that name.
    """
    known = own.declaration
    has_no_kme = set(own.configured_policies.values()) == {RootPolicy.PQC_ONLY}
    policies = (known.root_policy, None if has_no_kme else lost.root_policy)
    site = known.preferred_site or (lost.preferred_site if lost.preferred_site in known.sites else "")
    return replace(known, root_policy=max(filter(None, policies), default=None), preferred_site=site)


def restore_preferences(state: State, backup: State) -> None:
    """Declares what `adopt_preferences` takes from a backup."""
    if (adopted := adopt_preferences(read_topology(state), get_declaration(backup))) != get_declaration(state):
        _declare(state, adopted)


def _declare(state: State, declaration: DeclarationRecord) -> None:
    state.declarations[DECLARATION] = replace(
        declaration,
        sites={site: tuple(sorted(nodes)) for site, nodes in sorted(declaration.sites.items())},
        witnesses=tuple(sorted(declaration.witnesses)),
        revision=state.revision + 1,
    )
    _reseed_if_split(state)


def _reseed_if_split(state: State) -> None:
    active = state.roots.get(state.active_epoch)
    if active is not None and explain_split(active, read_topology(state)):
        state.root_needed = True
        mark_used(state)


def find_problems(state: State, declaration: DeclarationRecord) -> Iterator[str]:
    """Yields each reason to refuse a declaration."""
    if len(declaration.sites) > MAX_SITES or len(declaration.links or ()) > MAX_LINKS:
        yield f"a cluster has at most {MAX_SITES} sites and {MAX_LINKS} links"
    for site in declaration.sites:
        if not SITE_NAME.fullmatch(site):
            yield f"site {site[:80]!r} must be 1 to 63 of a-z 0-9 . _ -"
    placed = [node for nodes in declaration.sites.values() for node in nodes]
    for node in (*placed, *declaration.witnesses):
        if node not in state.members:
            yield f"{node} is not a member of this cluster; add it with qkms cluster add --site"
        if placed.count(node) > 1:
            yield f"{node} is listed twice; a node is in one site"
    for node in declaration.witnesses:
        if node in state.nodes:
            yield f"{node} may have held a root, so it cannot be a witness; remove it, and add it with --witness"
    topology = derive_topology(dict(state.members), declaration, {})
    if not topology.custodians:
        yield "every voter would be a witness; at least one must hold the root"
    preferred = declaration.preferred_site
    if preferred and preferred not in declaration.sites:
        yield f"the preferred site {preferred} is not declared; prefer another or none (qkms sites prefer)"
    if declaration.links is not None:
        for node in sorted(state.members.keys() - {*placed, *declaration.witnesses}):
            yield f"{node} needs a site, because links are declared"
        yield from _find_link_problems(declaration)


def _find_link_problems(declaration: DeclarationRecord) -> Iterator[str]:
    seen = set()
    for link in declaration.links or ():
        name = f"the link {link.sites[0]} - {link.sites[1]}"
        if link.sites[0] == link.sites[1]:
            yield f"{name} joins a site to itself"
        for site in link.sites:
            if site not in declaration.sites:
                yield f"{name} needs the site {site}; add the site, or remove the link (qkms sites)"
        for site, kme, other in zip(link.sites, link.kmes, reversed(link.sites), strict=True):
            if (site, kme, other) in seen:
                yield f"{name} is declared twice for KME {kme} at {site}"
            seen.add((site, kme, other))
