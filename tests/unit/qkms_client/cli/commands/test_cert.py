"""`qkms cert` with the CA's folder: it needs no node."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from qkms.pki.authority import create_successor, read_certificates
from qkms.pki.chains import leads_to
from qkms.pki.renewal import validity
from qkms_client import Client
from qkms_client.cli.main import main
from qkms_client.profile import load_profile
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
from real_clusters.init_ports import first_port

Run = Callable[..., str]


@pytest.fixture
def qkms(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs `qkms cert ...` beside the folder `example` of a new cluster."""
    monkeypatch.chdir(tmp_path)
    bootstrap_cluster(
        Path("example"),
        ClusterSpec("example", [InitialNode("kms1.example.org", "127.0.0.1", first_port())], "example"),
    )

    def run(*arguments: str) -> str:
        environment = {"QKMS_PROFILE": "example/operator/profile.toml"}
        done = CliRunner().invoke(main, ["cert", *arguments, "--ca", "example/ca"], env=environment)
        assert done.exit_code == 0, done.output
        return done.output

    return run


def test_the_profile_of_a_service_names_nodes_with_dots(qkms: Run) -> None:
    qkms("issue", "service", "billing")
    assert load_profile("billing/profile.toml").endpoints.keys() == {"kms1.example.org"}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_a_renewed_certificate_keeps_its_owner(qkms: Run) -> None:
    """The operator may be root. The service could not replace a file of root when it renews the certificate."""
    qkms("issue", "service", "billing")
    file = Path("billing/billing.pem").resolve()
    os.chown(file, 65532, 65532)
    before = file.read_bytes()
    qkms("renew", "billing/billing.pem")
    assert file.read_bytes() != before
    assert (file.stat().st_uid, file.stat().st_gid) == (65532, 65532)


def test_a_new_service_gets_the_intermediates_that_the_operator_lacks(qkms: Run) -> None:
    qkms("intermediate", "node-2", "--dir", "files")
    qkms("issue", "service", "billing")
    listed = Path("example/ca/ca.pem").read_bytes()
    assert Path("billing/ca.pem").read_bytes() == listed != Path("example/operator/ca.pem").read_bytes()


def test_a_service_gets_the_site_of_the_operator_and_otherwise_no_new_field(qkms: Run) -> None:
    qkms("issue", "service", "billing")
    assert "site" not in Path("billing/profile.toml").read_text()
    own = Path("example/operator/profile.toml")
    own.write_text(f'site = "west"\nleave_site = false\n{own.read_text()}')
    qkms("issue", "service", "shop")
    profile = load_profile("shop/profile.toml")
    assert (profile.site, profile.leave_site) == ("west", False)


@pytest.mark.parametrize("command", ["issue kme kme-1", "renew example/operator/operator.pem"])
@pytest.mark.usefixtures("qkms")
def test_a_host_must_be_ascii(command: str) -> None:
    done = CliRunner().invoke(main, f"cert {command} --ca example/ca --host zürich.example")
    assert (done.exit_code, "is not ASCII" in done.output) == (2, True)


@pytest.mark.usefixtures("qkms")
def test_a_renewal_adds_no_address_with_a_port() -> None:
    done = CliRunner().invoke(
        main, "cert renew example/operator/operator.pem --ca example/ca --host 10.0.1.1:9201"
    )
    assert (done.exit_code, "is no host name" in done.output) == (2, True)


def count_days(file: str) -> int:
    begin, end = validity(Path(file).read_bytes())
    return (end - begin).days


@pytest.mark.parametrize("days", [7, 730])
def test_a_renewal_keeps_the_lifetime(qkms: Run, days: int) -> None:
    qkms("issue", "service", "array", "--days", str(days))
    for _ in range(2):
        qkms("renew", "array/array.pem")
        assert count_days("array/array.pem") == days
    qkms("renew", "array/array.pem", "--days", "30")
    assert count_days("array/array.pem") == 30


def test_the_first_certificate_of_a_node_is_renewed_after_its_ca_was_retired(qkms: Run) -> None:
    file = "example/kms1.example.org/node.pem"
    Path("example/ca").rename("old")
    successor = create_successor(Path("example/ca"), Path("old/ca.pem").read_bytes())
    Path("example/ca/bundle.pem").rename("retired.pem")
    with pytest.raises(AssertionError, match="did not issue"):
        qkms("renew", file)
    Path("retired.pem").rename("example/ca/retired.pem")
    assert "was from a retired CA" in qkms("renew", file)
    assert leads_to(read_certificates(Path(file)), [successor.certificate])
    assert "retired CA" not in qkms("renew", file)


def test_a_service_named_ca_keeps_its_certificate(qkms):
    qkms("issue", "service", "ca")
    with Client(load_profile("ca/profile.toml")) as kms:
        assert kms.principal == "spiffe://example/service/ca"
