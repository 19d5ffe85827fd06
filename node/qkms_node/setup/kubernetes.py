"""Adds what the Helm chart needs to a new cluster (`qkms-node init --kubernetes`), and to a node that joins it.

DIR/NODE/seal.key, bootstrap    complete the node's folder, which becomes its Secret
DIR/kustomization.yaml          makes the Secrets from those folders, so `kubectl apply` always sends what
                                they hold now. The CA and the operator's key are in no Secret
DIR/namespace.yaml              is applied separately
DIR/values.yaml                 the chart's values, which the operator completes
DIR/operator/forwarded.toml     a profile for `kubectl port-forward`; the nodes' certificates name its address
"""

import re
import secrets
import time
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

import tomli_w

from qkms.addresses import split_address
from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms.pki.authority import create_passphrase
from qkms.pki.intermediates import CaFiles
from qkms_node.setup import kustomization
from qkms_node.setup.bootstrap import OPERATOR, BootstrapFailed, ClusterSpec
from qkms_node.setup.chart_values import render_per_node, render_values
from qkms_node.setup.kustomization import NAMESPACE_FILE
from qkms_node.setup.pods import HOST, LISTENERS
from qkms_node.setup.secrets_folder import PERMIT
from qkms_qkd.topology.addresses import RAFT_PORT

DEFAULT_NAMESPACE = "qkms"
PROFILE = Path(OPERATOR, "forwarded.toml")
VALUES = "values.yaml"

_LOOPBACK = "127.0.0.1"
_FIRST_PORT = 19201
_SEAL_KEY = "seal.key"

_NAMESPACE = """\
apiVersion: v1
kind: Namespace
metadata:
  name: "{namespace}"
  labels:
    pod-security.kubernetes.io/enforce: restricted
"""


def list_default_nodes(folder: Path) -> list[str]:
    """Returns ID=HOST for each node that the folder lists, or else for three. Raises BootstrapFailed."""
    try:
        ids = list(kustomization.read_types(folder)) or ["qkms-0", "qkms-1", "qkms-2"]
    except OSError as error:
        raise BootstrapFailed(f"{error.filename}: {error.strerror}") from error
    return [f"{node}={node}.qkms.{DEFAULT_NAMESPACE}.svc" for node in ids]


def find_namespace(spec: ClusterSpec) -> str:
    """Returns the namespace in the nodes' host names. Raises BootstrapFailed if the chart cannot run the nodes."""
    namespaces = set()
    for node in spec.nodes:
        host = HOST.fullmatch(node.host)
        if host is None or host["node"] != node.id or node.raft_port != RAFT_PORT:
            raise BootstrapFailed(
                f"--kubernetes: no pod can be {node.id} at {node.address()}; give each node an id of a-z 0-9 -, "
                "and the address ID.qkms.NAMESPACE.svc without a port"
            )
        if node.witness:
            raise BootstrapFailed(f"--kubernetes: the chart runs no witness; make {node.id} an ordinary node")
        if node.id == LISTENERS:
            raise BootstrapFailed("--kubernetes: listeners is the Secret that all nodes get; choose another id")
        namespaces.add(host["namespace"])
    if len(namespaces) > 1:
        raise BootstrapFailed(
            f"--kubernetes: the nodes are in {' and '.join(sorted(namespaces))}; use one namespace"
        )
    return namespaces.pop()


def adapt_to_pods(spec: ClusterSpec, folder: Path, *, for_restore: bool) -> ClusterSpec:
    """Gives each node a seal key, a permit, and a certificate for forwarded ports.

    Nodes that already have folders may be running. Except for a restore, they therefore keep their seal keys,
    without which their volumes would not open. They get no valid permit to begin an empty cluster.
    Raises BootstrapFailed, OSError.
    """
    namespace = find_namespace(spec)
    earlier = folder / NAMESPACE_FILE
    if lookup.exists(earlier) and not re.search(rf'name: "?{namespace}"?$', earlier.read_text(), re.MULTILINE):
        raise BootstrapFailed(
            f"--kubernetes: {earlier} names another namespace than {namespace}; give --node for each present "
            "node, or another --dir"
        )
    is_new = not for_restore and not any(lookup.exists(folder / node.id) for node in spec.nodes)
    permit = f"{int(time.time()) if is_new else 0}\n".encode()
    files = {}
    for node in spec.nodes:
        previous = folder / node.id / _SEAL_KEY
        key = previous.read_bytes() if lookup.exists(previous) and not for_restore else secrets.token_bytes(32)
        files[node.id] = {**spec.files.get(node.id, {}), _SEAL_KEY: key, PERMIT: permit}
    return replace(spec, files=files, extra_hosts=(_LOOPBACK,))


def choose_secret_types(folder: Path, spec: ClusterSpec, *, for_restore: bool) -> dict[str, str]:
    """Returns the type of each node's Secret, which stays as long as its seal key does. Raises OSError.

    A Secret of 0.7.0 also stays Opaque in a restore.
    """
    previous = kustomization.read_types(folder)
    types = {}
    for node in spec.nodes:
        kind = previous.get(node.id, kustomization.DEFAULT_TYPE)
        may_stay = not for_restore or kind == kustomization.DEFAULT_TYPE
        has_seal_key = lookup.exists(folder / node.id / _SEAL_KEY)
        types[node.id] = kind if has_seal_key and may_stay else kustomization.create_type()
    return types


def review_earlier_files(folder: Path, spec: ClusterSpec) -> Iterator[str]:
    """Yields warnings if the files of an earlier `init` are unsafe, or may not fit these nodes. Raises OSError."""
    if kustomization.lists_namespace(folder):
        yield (
            f"WARNING: `kubectl delete --kustomize {folder}` would delete the namespace, with all data and "
            "backups. See docs/releases/advisories.md#another-init-could-replace-a-clusters-secrets"
        )
    values = folder / VALUES
    if not lookup.exists(values):
        return
    if dropped := sorted(kustomization.read_types(folder).keys() - {node.id for node in spec.nodes}):
        yield (
            f"WARNING: this leaves out {' and '.join(dropped)}. Run this command again with all nodes, because a "
            "restore needs the backups of every member, and fails while one runs with its old volume. If you have "
            f"removed those nodes from the cluster, correct `nodes` in {values} instead."
        )
    if (per_node := render_per_node(spec)) and not re.search(rb"(?m)^[^#\n]*perNode", values.read_bytes()):
        yield f"WARNING: {values} does not bind the nodes to their sites and KMEs. Add this:\n{per_node}"


def write_files(folder: Path, spec: ClusterSpec, types: Mapping[str, str], *, renews: bool) -> None:
    """Writes the files beside the nodes' folders, and keeps existing values. Raises OSError."""
    namespace = find_namespace(spec)
    ids = [node.id for node in spec.nodes]
    profile = {
        "ca": "ca.pem",
        "certificate": f"{OPERATOR}.pem",
        "private_key": f"{OPERATOR}.key",
        "renew": renews,
        "pin_endpoints": True,
        "endpoints": {node: f"{_LOOPBACK}:{port}" for port, node in enumerate(ids, _FIRST_PORT)},
    }
    replace_durably(folder / PROFILE, tomli_w.dumps(profile).encode())
    kustomization.write(folder, namespace, types)
    replace_durably(folder / NAMESPACE_FILE, _NAMESPACE.format(namespace=namespace).encode())
    if not lookup.exists(folder / VALUES):
        replace_durably(folder / VALUES, render_values(spec).encode())


def add_joined_node(home: Path, node_id: str) -> bool:
    """Completes the folder of a node that has joined, and lists it for kubectl and for forwarded ports.

    Returns False, and changes nothing, unless `home` is DIR/NODE. Raises OSError, and ValueError if the profile
    is malformed.
    """
    if home.name != node_id or not kustomization.read_types(home.parent):
        return False
    if not lookup.exists(home / _SEAL_KEY):
        replace_durably(home / _SEAL_KEY, secrets.token_bytes(32), 0o600)
    if not lookup.exists(passphrase := CaFiles.beside(home / "node.key").passphrase):
        create_passphrase(passphrase)
    kustomization.add(home)
    if lookup.exists(path := home.parent / PROFILE):
        profile = tomllib.loads(path.read_text())
        endpoints = profile.setdefault("endpoints", {})
        port = max((split_address(address)[1] + 1 for address in endpoints.values()), default=_FIRST_PORT)
        endpoints.setdefault(node_id, f"{_LOOPBACK}:{port}")
        replace_durably(path, tomli_w.dumps(profile).encode())
    return True
