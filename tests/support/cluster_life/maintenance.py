"""The stages during which the cluster keeps serving. A step without a block follows its page's sentence."""

import re
import shutil

from cluster_life.deployment import write_topology
from cluster_life.protected_cluster import APPROVERS, VENDOR_CA
from qkms.fs.atomic import replace_durably
from runbooks.typed_joins import find_join, run_while_joining
from runbooks.walkthrough import split_commands

VENDOR_SETTINGS = {"ca": VENDOR_CA, "certificate": "classical.pem", "private_key": "classical.key"}


def add_node(cluster):
    shell = cluster.shell
    names = _prepare_host(cluster, "west-2", 4)
    add, members, promote = cluster.read("members", "Add a node", names)
    kme = "".join(f" --set qkd.{field}={name}" for field, name in VENDOR_SETTINGS.items())
    _join(cluster, "west-2", shell.run(f"{add.strip()} --site west"), f"--kme-url https://10.0.0.1:9301{kme}")
    shell.wait_until(members, r"^west-2 .* yes +\S+ +0 +yes ")
    shell.run(promote)
    write_topology(cluster)


def replace_node(cluster):
    cluster.steal_from("east-1")
    names = {"node-1": "east-1", "node-4": "east-2", "10.0.0.4": "10.0.0.5"}
    replace, _ = cluster.read("members", "Replace a node", names)
    assert "east-2 has replaced east-1" in run_replacement(cluster, replace, "east-2", 5)

    cluster.hosts.destroy(cluster.nodes.pop("east-1"))
    revoke_intermediate(cluster, "east-1")
    cluster.shell.wait_until("qkms status", "root-known-to-removed", 0)
    replace_shares(cluster)
    write_topology(cluster)


def revoke_stolen_certificates(cluster):
    cluster.steal("shop", "shop/shop.pem", "shop/shop.key")
    cluster.follow("revocation", "A stolen certificate")
    cluster.steal("operator", "example/operator/operator.pem", "example/operator/operator.key")
    cluster.follow("revocation", "A stolen administrator certificate")


def replace_shares(cluster):
    show, replace = cluster.read("backup", "Replace the shares")
    present = re.search(r"set (\w+):", cluster.shell.run(show))[1]
    cluster.shell.run(replace.replace("SET", present))
    cluster.hand_out_shares("var/shares")
    cluster.follow("backup", "Test the shares", typed=cluster.shares)


def replace_ca(cluster):
    shell = cluster.shell
    clients = ("shop", "operator-new", *APPROVERS)
    create, sign = cluster.read("certificates", "Replace the CA", {"node-1": "west-1", "node-2": "east-2"})
    cluster.steal("old-ca", "shop/shop.pem", "shop/shop.key")
    shell.run(create)
    _hand_out_ca(cluster, "bundle.pem", clients)
    shell.run(sign)
    shell.wait_until("qkms cert list", r"/node/.* example CA 2", len(cluster.nodes))
    for client in clients:
        shell.run(f"qkms --profile {client}/profile.toml cert renew")
    _hand_out_ca(cluster, "ca.pem", clients)
    shell.run("rm safe/ca/ca.key")
    cluster.follow("certificates", "Retire the old CA")
    cluster.excluded = dict.fromkeys(cluster.excluded, "UNAVAILABLE")  # their handshakes fail now
    cluster.retired_ca = (cluster.folder / "safe/ca/retired.pem").read_text()

    # From here on, only a revocation keeps this operator out.
    shell.run("qkms cert issue operator mallory --ca safe/ca")
    cluster.steal("mallory", "mallory/mallory.pem", "mallory/mallory.key")
    shell.run("qkms cert revoke mallory/mallory.pem")


def run_replacement(cluster, line, node, number):
    """Types `qkms cluster replace`, and meanwhile the steps on the new host."""
    _prepare_host(cluster, node, number)
    screen = cluster.folder / "replacement.out"
    return run_while_joining(cluster.shell, line.strip(), screen, lambda printed: _join(cluster, node, printed))


def revoke_intermediate(cluster, name):
    """Revokes the CA of a node that nobody has broken into."""
    revoke, *_ = split_commands(*cluster.read("certificates", "A compromised signing node", {"node-1": name}))
    cluster.shell.run(re.sub(r"-before \S+", "", revoke))


def _prepare_host(cluster, node, number):
    """Boots a new host, and returns its names for the pages."""
    names = {"node-4": node, "10.0.0.4": f"10.0.0.{number}"}
    cluster.nodes[node] = number
    cluster.follow("post-quantum", "Prepare a new node", names)
    cluster.hosts.run(number, "true")
    return names


def _join(cluster, node, printed, options=""):
    command, token = find_join(printed)
    output = cluster.type_at(node, f"echo {token} | ({command} {options})")
    for path in re.findall(r"^  /home/me/(\S+)  \(qkd\S*\.ca\)", output, re.MULTILINE):  # "Supply these"
        shutil.copy(cluster.folder / "safe" / VENDOR_CA, cluster.locate_home(node) / path)
    _, install = cluster.read("members", "Replace a node", {"node-4": node})
    assert f"{node} runs" in cluster.type_at(node, f"{install}rm -r ~/{node}")


def _hand_out_ca(cluster, name, clients):
    content = (cluster.folder / "safe/ca-2" / name).read_bytes()
    for node in cluster.nodes:
        (cluster.locate_home(node) / name).write_bytes(content)
        secrets = f"/etc/qkms/{node}"
        cluster.type_at(node, f"install -g qkms -m 440 {name} {secrets}/.new; mv {secrets}/.new {secrets}/ca.pem")
    for client in clients:
        replace_durably(cluster.folder / client / "ca.pem", content)
