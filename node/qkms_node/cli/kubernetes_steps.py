"""The steps that `qkms-node init --kubernetes` prints. They are those of docs/operate/kubernetes.md."""

from collections.abc import Iterator
from pathlib import Path
from shlex import quote

from qkms.fs.installation import find_shared_folder
from qkms_node.cli.init_steps import SAFE, Step
from qkms_node.setup.bootstrap import OPERATOR, ClusterSpec
from qkms_node.setup.chart_values import find_services, find_sites
from qkms_node.setup.kubernetes import DEFAULT_NAMESPACE, PROFILE, VALUES, find_namespace, needs_listeners
from qkms_node.setup.kustomization import NAMESPACE_FILE
from qkms_node.setup.pods import LISTENERS
from qkms_node.setup.site_profiles import explain_site_profiles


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
    if for_restore:
        yield (
            "Unless this is a drill, stop the old nodes, and delete their data volumes and Secrets\n"
            "   (docs/operate/kubernetes.md).",
            [],
        )
    listeners = (
        f"kubectl get secret {LISTENERS} --namespace {namespace} || kubectl create secret generic {LISTENERS} "
        f"--namespace {namespace} --from-file {quote(str(folder / LISTENERS))}"
    )
    yield (
        f"{when}, create the Secrets and start the nodes:",
        [
            f"kubectl apply --filename {quote(str(folder / NAMESPACE_FILE))}",
            f"kubectl apply --server-side --force-conflicts --kustomize {quote(str(folder))}",
            *([listeners] if needs_listeners(folder, spec) else []),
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
            "Restore the backups of all nodes. If their claims are lost, fetch your own copy instead:",
            [f"{scripts}/copy-backups copy", f"{restore} --dry-run", restore],
        )
    else:
        yield (
            f"Mount a removable disk at {SAFE}, create recovery shares, and give each to a different person:",
            [f"qkms recovery init --out-dir {SAFE}"],
        )
    yield "Check that every guarantee holds. This says OK, or what is missing:", ["qkms status --check"]
    yield f"Take the folders of the CA and the nodes in {folder} offline: each gives access to every key.", []


def explain_sites(folder: Path, spec: ClusterSpec) -> Iterator[str]:
    """Yields the lines that say how clients keep their secrets in one site, if there are several."""
    yield from explain_site_profiles(folder / OPERATOR, spec.list_site_profiles())
    if services := sorted(set(find_services(spec).values())):
        yield ""
        yield "Give each encryptor, and each client of Vault's API or KMIP, the Service of its own site:"
        yield from (f"  {service}.{find_namespace(spec)}.svc" for service in services)
        yield "The Service `integrations` leads to every site. To remove it, set listeners.acrossSites to false."
        yield "Forwarded ports pass through the site of Kubernetes' API server, under TLS alone."
