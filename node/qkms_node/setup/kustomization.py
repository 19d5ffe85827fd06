"""Writes the kustomization.yaml that makes a Secret of each node's folder.

A Secret gets a random type whenever its node gets a new seal key. Kubernetes never changes the type of a Secret,
so it refuses the folder of another `init`, but accepts edits of this one.

The namespace is not among the resources, because `kubectl delete --kustomize` would delete it with all its claims.

A file of 0.7.0 has neither guard, and only its owner adds them. Their restore scripts expect the type Opaque to
stay, and a tool that prunes would delete a namespace that is no longer listed.
"""

import re
import secrets
import textwrap
from collections.abc import Mapping
from pathlib import Path

from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms.fs.secret_folders import GITIGNORE
from qkms_node.setup.pods import LABEL

NAME = "kustomization.yaml"
DEFAULT_TYPE = "Opaque"
NAMESPACE_FILE = "namespace.yaml"

_HEAD = """\
# Makes a Secret of each node's folder. If you add a file to a folder, list it here.
# Keep the types: any but Opaque makes Kubernetes refuse to replace the Secrets of another cluster.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: "{namespace}"
{resources}generatorOptions:
  disableNameSuffixHash: true
secretGenerator:
"""
_GENERATORS = re.compile(
    r"^secretGenerator:.*\n(?: *(?:#.*)?\n)*(?P<indent> *)-.*\n(?:[- #].*\n|\n)*", re.MULTILINE
)


def create_type() -> str:
    """Returns the type for a Secret with a new seal key."""
    return f"qkms/seal-{secrets.token_hex(8)}"


def read_types(folder: Path) -> dict[str, str]:
    """Returns the type of each listed node's Secret, or nothing if there is no file. Raises OSError."""
    types = {}
    if generators := _GENERATORS.search(_read_without_comments(folder)):
        for entry in generators[0].split(f"\n{generators['indent']}-"):
            if node := re.search(rf"({LABEL})/node\.toml", entry):
                stated = re.search(r"""\btype: *["']?([\w./-]+)""", entry)
                types[node[1]] = stated[1] if stated else DEFAULT_TYPE
    return types


def lists_namespace(folder: Path) -> bool:
    """Returns whether the namespace is among the file's resources. Raises OSError."""
    return NAMESPACE_FILE in _read_without_comments(folder)


def write(folder: Path, namespace: str, types: Mapping[str, str]) -> None:
    """Replaces the file with one for the nodes in `types`. Raises OSError."""
    entries = "".join(_describe_secret(folder / node, kind) for node, kind in types.items())
    resources = f"resources: [{NAMESPACE_FILE}]\n" if lists_namespace(folder) else ""
    replace_durably(folder / NAME, (_HEAD.format(namespace=namespace, resources=resources) + entries).encode())


def add(home: Path) -> None:
    """Lists a node's folder in the file beside it, and keeps the operator's edits. Raises OSError."""
    text = _read(home.parent)
    if home.name not in read_types(home.parent) and (generators := _GENERATORS.search(text)):
        entry = textwrap.indent(_describe_secret(home, create_type()), generators["indent"])
        end = generators.end()
        replace_durably(home.parent / NAME, (text[:end] + entry + text[end:]).encode())


def _read(folder: Path) -> str:
    return (folder / NAME).read_text(errors="replace").rstrip() + "\n" if lookup.exists(folder / NAME) else ""


def _read_without_comments(folder: Path) -> str:
    return re.sub(r"#.*", "", _read(folder))


def _describe_secret(home: Path, kind: str) -> str:
    """Also lists the certificates that a company's CA has yet to supply, so that kubectl fails without them."""
    names = {path.name for path in home.iterdir() if path.suffix != ".csr" and lookup.is_file(path)}
    files = "".join(f"  - {home.name}/{name}\n" for name in sorted((names - {GITIGNORE}) | {"ca.pem", "node.pem"}))
    return f'- name: "{home.name}"\n  type: {kind}\n  files:\n{files}'
