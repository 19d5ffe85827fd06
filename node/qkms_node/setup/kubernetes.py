"""Adds what the Helm chart needs to a new cluster (`qkms-node init --kubernetes`).

DIR/NODE/seal.key, bootstrap    complete the node's folder, which becomes its Secret
DIR/kustomization.yaml          makes the Secrets from those folders, so `kubectl apply` always sends what
DIR/namespace.yaml              they hold now. The CA and the operator's key are in no Secret
DIR/values.yaml                 the chart's values, which the operator completes
DIR/operator/forwarded.toml     a profile for `kubectl port-forward`; the nodes' certificates name its address
"""

import json
import re
import secrets
import time
from dataclasses import replace
from pathlib import Path

import tomli_w

from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms.fs.secret_folders import GITIGNORE
from qkms_node.setup.bootstrap import OPERATOR, BootstrapFailed, ClusterSpec
from qkms_node.setup.secrets_folder import PERMIT
from qkms_qkd.topology.addresses import RAFT_PORT

DEFAULT_NAMESPACE = "qkms"
DEFAULT_NODES = tuple(f"qkms-{number}=qkms-{number}.qkms.{DEFAULT_NAMESPACE}.svc" for number in range(3))
BACKUP_DIR = Path("/mnt/backups")
PROFILE = Path(OPERATOR, "forwarded.toml")
VALUES = "values.yaml"

_LOOPBACK = "127.0.0.1"
_FIRST_PORT = 19201
_SEAL_KEY = "seal.key"
_LABEL = r"[a-z0-9](?:[a-z0-9-]*[a-z0-9])?"
_HOST = re.compile(rf"(?P<node>{_LABEL})\.qkms\.(?P<namespace>{_LABEL})\.svc(\..+)?")

_NAMESPACE = """\
apiVersion: v1
kind: Namespace
metadata:
  name: "{namespace}"
  labels:
    pod-security.kubernetes.io/enforce: restricted
"""
_KUSTOMIZATION = """\
# Makes a Secret of each node's folder. If you add a file to a folder, list it here.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: "{namespace}"
resources: [namespace.yaml]
generatorOptions:
  disableNameSuffixHash: true
secretGenerator:
"""
_VALUES = """\
# Give this file to every `helm install` and `helm upgrade`.
# `qkms docs examples/chart/values.yaml` lists all values.
image: ""  # such as registry.example/qkms:1
nodes: {nodes}
backups:
  storageClass: ""  # storage that does not fail together with the nodes' data; empty for the default class
"""


def find_namespace(spec: ClusterSpec) -> str:
    """Returns the namespace in the nodes' host names. Raises BootstrapFailed if the chart cannot run the nodes."""
    namespaces = set()
    for node in spec.nodes:
        host = _HOST.fullmatch(node.host)
        if host is None or host["node"] != node.id or node.raft_port != RAFT_PORT:
            raise BootstrapFailed(
                f"--kubernetes: no pod can be {node.id} at {node.address()}; give each node an id of a-z 0-9 -, "
                "and the address ID.qkms.NAMESPACE.svc without a port"
            )
        if node.witness:
            raise BootstrapFailed(f"--kubernetes: the chart runs no witness; make {node.id} an ordinary node")
        if node.id == "listeners":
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
    earlier = folder / "namespace.yaml"
    if lookup.exists(earlier) and not re.search(rf'name: "?{namespace}"?$', earlier.read_text(), re.MULTILINE):
        raise BootstrapFailed(
            f"--kubernetes: {earlier} names another namespace than {namespace}; give the --node options of your "
            "first init, or another --dir"
        )
    is_new = not for_restore and not any(lookup.exists(folder / node.id) for node in spec.nodes)
    permit = f"{int(time.time()) if is_new else 0}\n".encode()
    files = {}
    for node in spec.nodes:
        previous = folder / node.id / _SEAL_KEY
        key = previous.read_bytes() if lookup.exists(previous) and not for_restore else secrets.token_bytes(32)
        files[node.id] = {**spec.files.get(node.id, {}), _SEAL_KEY: key, PERMIT: permit}
    return replace(spec, files=files, extra_hosts=(_LOOPBACK,))


def write_files(folder: Path, spec: ClusterSpec, *, renews: bool) -> None:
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
    generators = "".join(_describe_secret(folder / node) for node in ids)
    replace_durably(
        folder / "kustomization.yaml", (_KUSTOMIZATION.format(namespace=namespace) + generators).encode()
    )
    replace_durably(folder / "namespace.yaml", _NAMESPACE.format(namespace=namespace).encode())
    if not lookup.exists(folder / VALUES):
        replace_durably(folder / VALUES, _VALUES.format(nodes=json.dumps(ids)).encode())


def _describe_secret(home: Path) -> str:
    """Also lists the certificates that a company's CA has yet to supply, so that kubectl fails without them."""
    names = {path.name for path in home.iterdir() if path.suffix != ".csr"} | {"ca.pem", "node.pem"}
    names.discard(GITIGNORE)
    return f'- name: "{home.name}"\n  files:\n' + "".join(f"  - {home.name}/{name}\n" for name in sorted(names))
