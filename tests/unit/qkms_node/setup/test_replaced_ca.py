"""A cluster that is restored under a CA's successor trusts the old CA only while the replacement lasts."""

import pytest
from click.testing import CliRunner

from qkms.pki.authority import Authority
from qkms_client.cli.main import main
from qkms_node.cli.init import command


@pytest.mark.parametrize("is_complete", [True, False])
def test_the_old_ca_is_never_trusted_in_silence(tmp_path, is_complete):
    old = Authority.generate("example CA").certificate_pem
    new = tmp_path / "ca-2"
    Authority.create(new, "example CA 2", old)
    if is_complete:
        (new / "bundle.pem").rename(new / "retired.pem")
    done = CliRunner().invoke(command, f"--ca {new} --for-restore --node n=127.0.0.122 --dir {tmp_path}/restored")
    assert (old in (tmp_path / "restored/n/ca.pem").read_bytes()) != is_complete
    assert ("rename the file to retired.pem" in done.output) != is_complete

    profile = tmp_path / "restored/operator/profile.toml"
    done = CliRunner().invoke(
        main, f"cert issue service shop --ca {new} --profile {profile} --dir {tmp_path}/shop"
    )
    assert (old in (tmp_path / "shop/ca.pem").read_bytes()) != is_complete
    assert ("rename the file to retired.pem" in done.stderr) != is_complete
