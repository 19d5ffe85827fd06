"""Commands that carry shares, roots or a passphrase say where these go, and ask before they may leave a site."""

import asyncio

import pytest
from click.testing import CliRunner

from qkms.crypto.recovery import make_shares, share_text
from qkms.v1 import cluster_pb2 as pb
from qkms_client.cli.main import main
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import header

SITES = {"node-1": "west", "node-2": "east", "node-3": "east"}
WARNING = "qkms: warning: sending the recovery secret to node-1 in site west under TLS alone, and your profile"


@pytest.fixture
def received(cluster):
    """The nodes that were asked to change the recovery key, or for the roots that shares open."""
    seen = []
    cluster.on_all(
        "ClusterService/GetStatus", pb.GetStatusRequest, lambda *_: pb.GetStatusResponse(header=header())
    )
    for name, node in cluster.nodes.items():
        for method in ("PrepareRecovery", "SetRecovery", "GetRecovery"):

            def respond(*_, name=name, method=method):
                seen.append(name)
                return getattr(pb, f"{method}Response")()

            node.on(f"ClusterService/{method}", getattr(pb, f"{method}Request"), respond)
    return seen


@pytest.fixture
def qkms(cluster, tmp_path, monkeypatch):
    async def run(line, *, uses_qkd=True, site="", answer=None):
        addresses = cluster.profile().endpoints
        members = [
            pb.Endpoint(node_id=n, address=addresses[n], holds_root=True, joined=True, site=s, site_declared=True)
            for n, s in SITES.items()
        ]
        listed = pb.ListEndpointsResponse(header=header(), endpoints=members, uses_qkd=uses_qkd)
        cluster.on_all("ClusterService/ListEndpoints", pb.ListEndpointsRequest, lambda *_: listed)
        monkeypatch.setattr("qkms_client.cli.asking.confirmation.is_interactive", lambda: answer is not None)
        profile = write_profile(cluster.profile(), tmp_path / "profile.toml")
        profile.write_text(f'site = "{site}"\n' * bool(site) + profile.read_text())
        arguments = ["--profile", str(profile), *line.split()]
        return await asyncio.to_thread(CliRunner().invoke, main, arguments, input=answer)

    return run


async def test_a_script_without_a_site_is_warned(qkms, received):
    done = await qkms("recovery init")
    assert (done.exit_code, set(received)) == (0, {"node-1"})
    assert done.stderr.startswith(f"{WARNING} names no site")


@pytest.mark.parametrize(("answer", "code", "nodes"), [("n\n", 2, set()), ("y\n", 0, {"node-1"})])
async def test_a_terminal_without_a_site_is_asked_first(qkms, received, answer, code, nodes):
    done = await qkms("recovery init --replace 0a1b", answer=answer)
    assert (done.exit_code, set(received)) == (code, nodes)


async def test_a_profile_with_a_site_is_told_and_not_asked(qkms, received):
    done = await qkms("recovery init", site="east", answer="n\n")
    assert (done.exit_code, set(received)) == (0, {"node-2"})
    assert done.stderr == "sending the recovery secret to node-2 in site east\n"


async def test_a_named_node_of_another_site_is_warned_of(qkms, received):
    done = await qkms("recovery init --node node-1", site="east")
    assert done.stderr.startswith(f"{WARNING} is for site east")


async def test_nobody_is_asked_without_qkd(qkms, received):
    done = await qkms("recovery init --node node-1", uses_qkd=False, answer="n\n")
    assert (done.exit_code, set(received)) == (0, {"node-1"})


async def test_recovery_open_sends_to_no_node_if_one_is_declined(qkms, received, tmp_path):
    shares = make_shares(bytes(32), bytes(8), 2, 2, bytes(48))[1]
    (file := tmp_path / "shares").write_text("".join(f"{share_text(each)}\n" for each in shares))
    file.chmod(0o600)
    done = await qkms(f"recovery open --share-file {file} --node node-2 --node node-1", site="east", answer="n\n")
    assert (done.exit_code, received) == (2, [])
    assert "sending the roots to node-2 in site east\n" in done.stderr
