"""Renders the Helm chart's values for a new cluster."""

import json
from typing import Any
from urllib.parse import urlsplit

from qkms_node.setup.bootstrap import ClusterSpec
from qkms_qkd.topology.addresses import parse_ip

_VALUES = """\
# Give this file to every `helm install` and `helm upgrade`.
# `qkms docs examples/chart/values.yaml` lists all values.
image: ""  # such as registry.example/qkms:1
nodes: {nodes}
backups:
  storageClass: ""  # storage that does not fail together with the nodes' data; empty for the default class
"""


def render_values(spec: ClusterSpec) -> str:
    """Returns the text of values.yaml."""
    return _VALUES.format(nodes=json.dumps([node.id for node in spec.nodes])) + render_per_node(spec)


def find_sites(spec: ClusterSpec) -> dict[str, str]:
    """Returns the site of each node, if there are several. An undeclared site has the name of its KME."""
    sites = {node: spec.kme_ids[min(urls)] for node, urls in spec.kmes.items()}
    sites |= {node.id: node.site for node in spec.nodes if node.site}
    return sites if len(set(sites.values())) > 1 else {}


def render_per_node(spec: ClusterSpec) -> str:
    """Returns the value that keeps each node in its site and lets it reach its KMEs, or "" if none needs it."""
    sites = find_sites(spec)
    entries = {}
    for node in spec.nodes:
        entry = ""
        if site := sites.get(node.id):
            entry += f'\n    nodeSelector: {{topology.kubernetes.io/zone: "{site}"}}  # the machines of its site'
        declared = spec.settings.get(node.id, {}).get("qkd", {}).get("kmes", ())
        if urls := [*spec.kmes.get(node.id, ()), *(kme["kme_url"] for kme in declared)]:
            entry += "\n    egress:" + "".join(f"\n    - {json.dumps(_allow(url))}" for url in urls)
        entries[node.id] = entry
    if not any(entries.values()):
        return ""
    return "perNode:\n" + "".join(f'  "{node}":{entry or " {}"}\n' for node, entry in entries.items())


def _allow(url: str) -> dict[str, Any]:
    """Returns an egress rule. A network policy knows no host names, so for a name it limits only the port."""
    parts = urlsplit(url)
    rule: dict[str, Any] = {"ports": [{"port": parts.port or 443}]}
    if ip := parse_ip(parts.hostname or ""):
        rule["to"] = [{"ipBlock": {"cidr": f"{ip}/{ip.max_prefixlen}"}}]
    return rule
