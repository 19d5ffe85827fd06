"""Sets up the temporary node into which a drill restores a backup, and the profile of its only client.

Nothing here can open production. The CA is new, and its key is never stored. The node has no CA, KME or backup
folder, and listens only on loopback. Its seal mode keeps the roots off the disk, so even a folder that a power cut
has left behind opens no key.
"""

from pathlib import Path

import tomli_w

from qkms.fs.atomic import write_durably
from qkms.pki.authority import Authority, Subject
from qkms_node.config.node import Config, load
from qkms_node.pki.csr import node_uri
from qkms_node.setup.rehearsal import find_unused_address

NODE = "rehearsal"
PROFILE = "profile.toml"


def write_empty_node(folder: Path, cluster: str, trust_domain: str, port: int | None) -> Config:
    """Writes the files of a node that awaits a restore, and PROFILE, into `folder`. Raises OSError.

    The client is no operator, so that the restored rules for operators do not apply to it.
    """
    authority = Authority.generate("rehearsal CA")
    client = f"spiffe://{trust_domain}/drill/{NODE}"
    write_durably(folder / "ca.pem", authority.certificate_pem)
    for name, uri in (("node", node_uri(trust_domain, NODE)), ("client", client)):
        certificate, key = authority.issue(Subject(uri, NODE, ("127.0.0.1",)))
        write_durably(folder / f"{name}.pem", certificate)
        write_durably(folder / f"{name}.key", key)
    raft = find_unused_address()
    rpc = f"127.0.0.1:{port}" if port else find_unused_address()
    member = {"id": NODE, "raft_address": raft, "rpc_address": rpc, "sae_id": NODE}
    config = {
        "node": {"id": NODE, "data_dir": "data"},
        "cluster": {"id": cluster, "members": [member], "await_restore": True},
        "raft": {"listen": raft},
        "rpc": {"listen": rpc},
        "tls": {
            "ca": "ca.pem",
            "certificate": "node.pem",
            "private_key": "node.key",
            "trust_domain": trust_domain,
        },
        "seal": {"mode": "peers"},
        "root": {"policy": "pqc_only"},
        "access": {"admin": [client], "rules": [{"principals": [client], "actions": ["*"], "keys": ["*"]}]},
    }
    profile = {"ca": "ca.pem", "certificate": "client.pem", "private_key": "client.key", "endpoints": {NODE: rpc}}
    write_durably(folder / "node.toml", tomli_w.dumps(config).encode())
    write_durably(folder / PROFILE, tomli_w.dumps(profile).encode())
    return load(folder / "node.toml")
