"""What `qkms-node init --topology` prints: the analysis of the layout, and the steps, with those for the KMEs."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from shlex import quote

from qkms.fs.installation import advise_extra
from qkms.plurals import pluralise
from qkms.sites import format_analysis
from qkms_node.cli.init_steps import Step, explain_algorithm, finish, number_steps, start_nodes
from qkms_node.setup.bootstrap import OPERATOR, ClusterSpec
from qkms_qkd.topology import TopologyFile
from qkms_qkd.topology.addresses import format_host, is_local, parse_kme_url
from qkms_qkd.topology.file import KME_FOLDER
from qkms_qkd.topology.layout import analyse_topology, explain_unused_links


def list_steps(
    path: Path,
    topology: TopologyFile,
    folder: Path,
    spec: ClusterSpec,
    ca: Path | None,
    restore: Sequence[str] = (),
) -> Iterator[str]:
    """Yields the lines. Commands are indented. `ca`: the CA's folder; None for a company's.

    `restore`: the arguments of the commands that restore a backup, in place of the first key.
    """
    analysis = analyse_topology(topology)
    nodes = pluralise(len(spec.nodes), "the node", f"each of the {len(spec.nodes)} nodes")
    yield f"{folder} has a folder for {nodes}."
    yield from explain_algorithm(folder, spec, ca)
    yield format_analysis(analysis)
    yield from (f"Note: {note}." for note in _list_notes(path, topology))
    yield ""
    required = analysis.grade == "QKD_PQC" and analysis.policy == "require_qkd"
    steps = [
        *([_sign_requests(folder, spec)] if ca is None else []),
        *_start_kmes(path, topology, folder),
        *start_nodes(folder, spec),
        *finish(folder, spec, ca, restore, " --required-grade qkd+pqc" if required else ""),
    ]
    yield from number_steps(steps)


def _list_notes(path: Path, topology: TopologyFile) -> Iterator[str]:
    # Imports networkx only here: it is slow, and every command of a node loads this module.
    try:
        from qkms_qkd.topology.evaluation import find_keyless_fibres, find_topology_warnings
    except ModuleNotFoundError:
        yield from explain_unused_links(topology)
        yield f"the links' figures were not checked; for that, {advise_extra('kme')}"
        return
    yield from find_topology_warnings(topology)
    for kmes in find_keyless_fibres(topology):
        ends = " and ".join(sorted(kmes))
        yield f"the planner expects no key between {ends}; see qkms-kme plan {quote(str(path))}"


def _sign_requests(folder: Path, spec: ClusterSpec) -> Step:
    names = ", ".join(f"{name}.csr" for name in ("node", *(["kme"] if spec.certified_kmes else []), OPERATOR))
    return (
        f"Have your CA sign each request in {folder} ({names}) with all its names.\n"
        "   Save each certificate beside its request, with .pem for .csr, and your CA's as ca.pem.",
        [],
    )


def _start_kmes(path: Path, topology: TopologyFile, folder: Path) -> Iterator[Step]:
    if topology.cluster.root_policy == "pqc_only":
        return
    simulated = [kme for kme in topology.kmes if not topology.explain_not_simulated(kme)]
    if vendors := [kme.id for kme in topology.kmes if kme.ca is not None]:
        yield f"Register the nodes as SAEs at {', '.join(vendors)} (docs/qkd/attach-kme.md).", []
    if others := [kme.id for kme in topology.kmes if kme.ca is None and kme not in simulated]:
        yield f"Install the files of {folder / KME_FOLDER} in {', '.join(others)}.", []
    if not simulated:
        return
    hosts = {kme.id: parse_kme_url(kme.url)[0] for kme in simulated}
    if all(map(is_local, hosts.values())):
        only = "".join(f" --site {kme.id}" for kme in simulated) if simulated != topology.kmes else ""
        serve = f"qkms-kme serve --network {quote(str(path))} --dir {quote(str(folder / KME_FOLDER))}{only}"
        yield "Start the simulated KMEs:", [f"{serve} 2> {quote(str(folder / 'kmes.log'))} &"]
        return
    copies = []
    for kme_id, host in hosts.items():
        target = quote(f"{format_host(host)}:")
        copies.append(f"scp -r {quote(str(path))} {quote(str(folder / KME_FOLDER / kme_id))} {target}")
    yield f"Install each folder of {folder / KME_FOLDER} in its KME. Or, to simulate the KMEs, copy them:", copies
    serve = f"qkms-kme serve --network {quote(path.name)} --dir ."
    yield "Start each simulated KME on its machine:", [f"{serve} --site {kme.id}" for kme in simulated]
