"""An operator restores from memory, and follows what the commands print."""

import re
import shutil
from contextlib import closing

import grpc
import pytest

from deployments.installed_programs import BIN
from qkms.v1 import cluster_pb2, cluster_pb2_grpc
from qkms_client import load_profile
from qkms_client.cli.printing.failure import REFUSED
from runbooks.typed_joins import find_join
from runbooks.walkthrough import Shell

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

INIT = "qkms-node init --ca example/ca --for-restore --dir new --node node-1=10.0.0.1"
RESTORE = "qkms backup restore keys.backup --passphrase-file passphrase"
SERVE = "qkms-node serve --config node.toml"


def add_witness(shell, command, node):
    join, token = find_join(shell.run(command))
    shell.run(join, typed=f"{token}\n")
    shell.run(SERVE, node)
    shell.wait_until(f"qkms cluster promote {node} && echo done", "^done")


def lose_all(shell):
    for home in list(shell.servers):
        shell.servers.pop(home).kill()
        shutil.rmtree(shell.folder / home)


def test_neither_a_former_witness_nor_an_old_operator_gets_in(tmp_path):
    with closing(Shell(tmp_path, BIN)) as shell:
        shell.run("qkms-node init --cluster example --node node-1=10.0.0.1")
        shell.run(SERVE, "example/node-1")
        shell.run("export QKMS_PROFILE=example/operator/profile.toml\nqkms keys create payments --timeout 2m")
        addresses = "--raft-address 10.0.0.2:9101 --rpc-address 10.0.0.2:9201"
        add_witness(shell, f"qkms cluster add tie-1 --witness {addresses}", "tie-1")
        shell.run("echo a long passphrase > passphrase\nqkms backup save keys.backup --passphrase-file passphrase")
        lose_all(shell)

        shell.run(f"{INIT} --node node-2=10.0.0.2")
        for node in ("node-1", "node-2"):
            shell.run(SERVE, f"new/{node}")
        assert "your certificate dates from before" in shell.run(RESTORE, status=REFUSED)
        old = load_profile(tmp_path / "example/operator/profile.toml")
        files = (each.read_bytes() for each in (old.ca, old.private_key, old.certificate))
        with grpc.secure_channel(old.endpoints["node-1"], grpc.ssl_channel_credentials(*files)) as channel:
            restore = cluster_pb2_grpc.ClusterServiceStub(channel).RestoreBackup
            with pytest.raises(grpc.RpcError, match="your certificate dates from before"):
                restore(cluster_pb2.RestoreBackupRequest())
        shell.run("export QKMS_PROFILE=new/operator/profile.toml")
        refusal = shell.run(RESTORE, status=REFUSED)
        assert "the root would go to node-2" in refusal
        lose_all(shell)

        shell.run(f"{INIT}\nsed -i /node-2/d new/operator/profile.toml")
        shell.run(SERVE, "new/node-1")
        shell.wait_until("qkms-node unseal --config new/node-1/node.toml", "was not sealed")
        assert "1 key restored" in shell.run(RESTORE)
        add_witness(shell, re.search("`(qkms cluster add .*?)`", refusal)[1], "node-2")
        assert "witness" in shell.run("qkms --profile example/operator/profile.toml cluster members").lower()
