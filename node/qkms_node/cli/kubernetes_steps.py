"""The steps that `qkms-node init --kubernetes` prints. They are those of docs/operate/kubernetes.md."""

from collections.abc import Iterator
from pathlib import Path
from shlex import quote

from qkms.fs.installation import find_shared_folder
from qkms_node.cli.init_steps import SAFE, Step
from qkms_node.setup.bootstrap import ClusterSpec
from qkms_node.setup.chart_values import find_sites
from qkms_node.setup.kubernetes import DEFAULT_NAMESPACE, PROFILE, VALUES, find_namespace
from qkms_node.setup.kustomization import NAMESPACE_FILE


def install_chart(folder: Path, spec: ClusterSpec, *, for_restore: bool) -> Iterator[Step]:
    """Yields the steps from the written folder to a status of OK."""
    namespace = find_namespace(spec)
    examples = find_shared_folder() / "examples"
    chart = quote(str(examples / "chart"))
    scripts = quote(str(examples / "kubernetes"))
    if namespace != DEFAULT_NAMESPACE:
        scripts = f"NAMESPACE={namespace} {scripts}"
    profile = quote(str(folder / PROFILE))
    values = quote(str(folder / VALUES))
    when = "Once the old data volumes and Secrets are deleted" if for_restore else "Within an hour"
    waiting = "" if for_restore else " --wait --timeout 15m"
    yield f"Set your image and the storage class of the backups in {folder / VALUES}.", []
    if find_sites(spec):
        yield "Under perNode in that file, make each nodeSelector match the machines of the node's site.", []
    yield (
        f"{when}, create the Secrets and start the nodes:",
        [
            f"kubectl apply --filename {quote(str(folder / NAMESPACE_FILE))}",
            f"kubectl apply --server-side --force-conflicts --kustomize {quote(str(folder))}",
            f"helm install qkms {chart} --namespace {namespace} --values {values}{waiting}",
        ],
    )
    yield (
        "Forward a port to each node:",
        [f"{scripts}/forward-ports {profile} &", f"export QKMS_PROFILE={profile}"],
    )
    if for_restore:
        restore = "qkms backup restore copy"
        yield (
            "Restore the backups of all nodes:",
            [f"{scripts}/copy-backups copy", f"{restore} --dry-run", restore],
        )
    else:
        yield (
            f"Mount a removable disk at {SAFE}, create recovery shares, and give each to a different person:",
            [f"qkms recovery init --out-dir {SAFE}"],
        )
    yield "Check that every guarantee holds. This says OK, or what is missing:", ["qkms status --check"]
    yield f"Take the folders of the CA and the nodes in {folder} offline: each gives access to every key.", []
