"""Deploys the example `witness` with every protection that the manual recommends."""

import re
import shutil
import tomllib
from contextlib import closing

import tomli_w

from cluster_life.protected_cluster import APPROVERS, VENDOR_CA, WITNESS
from deployments.installed_programs import BIN
from deployments.installed_wheel import install_release
from other_servers.other_programs import FOLDER
from qkd_rigs.topologies import edit_example
from qkms_dev.cluster.process import Process
from runbooks.typed_vendor import VENDOR_NETWORK, certify_vendors_kmes
from runbooks.walkthrough import split_commands
from sdk_programs.attached_service import KEY, LEASED, AttachedService

OPENSSL = FOLDER / "openssl"
RETIRED = "spiffe://example/service/retired"
KMES = {"west": "KMS_A", "east": "KMS_B"}


def deploy(cluster):
    assert OPENSSL.exists(), "the approvers need an OpenSSL with ML-DSA: run `make test-tools` with micromamba"
    shell = cluster.shell
    certify_vendors_kmes(shell)
    shell.run(f"cp {VENDOR_CA} safe && mkdir vendor && mv KMS_* vendor.* vendor")
    write_topology(cluster)
    [init] = cluster.read("post-quantum", "Create a cluster")
    shell.run(use_topology(init, "safe") + "".join(f" --approver {name}" for name in APPROVERS))
    shell.require_shown("operate/post-quantum.md", "Create a cluster")
    _attach_kmes(cluster)
    _, copy = cluster.read("deploy", "Create the cluster")
    _, install = split_commands(*cluster.read("deploy", "Start the nodes"))  # uv stands in for pip
    install_nodes(cluster, copy, install)

    export, create, shares = split_commands("".join(cluster.read("deploy", "Create the first key and the shares")))
    shell.run(export)
    _certify_approvers(cluster)
    shell.run(f"{create}\n{in_site(shares)}")
    cluster.hand_out_shares("safe")
    _add_listeners(cluster)
    _add_service(cluster)

    names = {f"node-{number}": node for node, number in cluster.nodes.items()}
    take_offline, _ = cluster.read("deploy", "Check the result", names)
    shell.run(f"{take_offline}mv example/classical-ca safe\nmv example/prometheus .")
    cluster.names |= {"example/ca": "safe/ca", "example/classical-ca": "safe/classical-ca"}
    cluster.type_at("west-1", "sudo cat /etc/qkms/west-1/node.toml > node.toml")
    shutil.move(cluster.locate_home("west-1") / "node.toml", cluster.folder / "safe")
    # The copy is outdated: it has a rule that the nodes do not have.
    copy = cluster.folder / "safe/node.toml"
    settings = tomllib.loads(copy.read_text())
    settings["access"]["rules"].append({"principals": [RETIRED], "actions": ["crypto.decrypt"], "keys": ["*"]})
    copy.write_text(tomli_w.dumps(settings))


def write_topology(cluster):
    """Puts a topology file with the present members into the safe."""
    nodes = [
        {"id": node, "site": node.partition("-")[0], "address": cluster.address(node), "witness": node == WITNESS}
        for node in cluster.nodes
    ]
    edits = {"cluster.id": "example", "nodes": nodes, "kmes.0.ca": VENDOR_CA, "kmes.1.ca": VENDOR_CA}
    text = edit_example("witness", edits).decode().replace("//127.0.0.1", "//10.0.0.1")
    (cluster.folder / "safe/topology.toml").write_text(cluster.shell.localize(text))


def use_topology(block, folder):
    """Gives `init` the topology file in place of the nodes, as the pages say for QKD."""
    [init] = split_commands(block)
    return re.sub(r"( +--node \S+)+", f" --topology {folder}/topology.toml", init)


def in_site(command):
    return command.replace("qkms ", "qkms --profile example/operator/profile-west.toml ", 1)


def install_nodes(cluster, copy, install):
    for node, number in cluster.nodes.items():
        cluster.shell.run(copy.replace("1 2 3", str(number)).replace("node-$n", node))
        assert f"{node} runs" in cluster.hosts.run(number, f"{install.replace('node-1', node)}\nrm -r ~/{node}")


def start_kme(cluster, site, variables=None):
    vendor = cluster.folder / "vendor"
    command = [str(BIN / "qkms-kme"), "serve", f"--network={vendor}/network.toml", f"--site={KMES[site]}"]
    cluster.shell.servers[site] = Process(KMES[site], command, vendor / f"{site}.log", variables)
    cluster.shell.servers[site].start()


def _attach_kmes(cluster):
    """The devices speak only the plain standard, and know the SAE ids of all later nodes."""
    network = VENDOR_NETWORK.replace('"SAE_0", "SAE_1"', '"west-1", "west-2"')
    network = network.replace('"SAE_2"', '"east-1", "east-2"') + 'keys = { extensions = "none" }\n'
    (cluster.folder / "vendor/network.toml").write_text(cluster.shell.localize(network))
    cluster.shell.run(f"cat example/classical-ca/ca.pem >> vendor/{VENDOR_CA}")
    for site in KMES:
        start_kme(cluster, site)


def _certify_approvers(cluster):
    names = {
        "openssl": str(OPENSSL),
        "ec -pkeyopt ec_paramgen_curve:P-256": "ml-dsa-65 -provparam ml-dsa.output_formats=seed-only",
    }
    for name in APPROVERS:
        cluster.follow("approvals", "Give each person a certificate", names | {"alice": name})


def _add_listeners(cluster):
    """The program `legacy` uses Vault's API and KMIP. A second certificate with its name is revoked."""
    vault, admit = cluster.read("post-quantum", "Admit classical programs")
    principal = {"spiffe://example/service/mongodb": "external:kmip/legacy"}
    kmip, _, permit, *_ = cluster.read("integrations/kmip", "Setup", principal)
    classical_files = vault[vault.index("certificate") :]
    for node in cluster.serving:
        sections = f"\n{vault}\n{kmip}{classical_files}".replace("10.0.0.1", cluster.address(node))
        cluster.type_at(node, f"echo '{sections}' | sudo tee -a /etc/qkms/{node}/node.toml")
        cluster.type_at(node, *cluster.read("deploy", "systemd", {"node-1": node}))
        cluster.shell.wait_until("qkms status", "can take 1 node failure")
    cluster.shell.run(admit + permit)
    cluster.shell.run(f"mkdir thieves\n{split_commands(admit)[0]} --dir thieves/legacy")
    cluster.shell.run("qkms cert revoke thieves/legacy/legacy.pem")


def _add_service(cluster):
    """The service `shop` may use either site, because it has to survive the loss of one."""
    cluster.follow("deploy", "Add a service", {"'billing.*'": "'*'", "billing": "shop"})
    create = "qkms --profile shop/profile.toml keys create"
    cluster.shell.run(f"{create} {KEY}\n{create} {LEASED} --allow-leases")
    service = AttachedService(cluster.folder / "shop/profile.toml", install_release() / "bin/python")
    cluster.service = cluster.cleanup.enter_context(closing(service))
