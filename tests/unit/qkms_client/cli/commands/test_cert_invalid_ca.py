"""Every command that signs fails clearly, and changes nothing, if its CA has expired or is not valid yet."""

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest
import structlog
from click.testing import CliRunner

from foreign_keys.foreign_ca import HOUR, ForeignCa
from one_node.local_node import ALICE, local_node
from one_node.signing_node import is_served
from qkms.pki.authority import Authority, Subject, create_passphrase
from qkms.pki.chains import to_pem
from qkms.pki.development import DevelopmentPki
from qkms.pki.leaf import private_pem
from qkms_client import AsyncClient, errors
from qkms_client.cli.main import main
from qkms_client.transport.identity import renewal
from qkms_node.cli import recover_admin
from qkms_node.cli.main import main as qkms_node
from qkms_node.config.sections import CaSection
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node

either = pytest.mark.parametrize(
    ("begin", "problem"), [(-48 * HOUR, "has expired on"), (HOUR, "is valid only from")]
)


def write_ca(folder, begin):
    """Returns the root, and a certificate for its key that lasts a day from `begin`."""
    root = ForeignCa("example CA")
    constraints = [root.certificate.extensions[0].value]
    certificate = root._sign(root.key, root.name, constraints, begin, begin + timedelta(days=1))
    folder.mkdir()
    (folder / "ca.pem").write_bytes(to_pem([certificate]))
    (folder / "ca.key").write_bytes(private_pem(root.key, create_passphrase(folder / "ca.passphrase")))
    return root, certificate


def run(program, line):
    with structlog.testing.capture_logs():
        return CliRunner().invoke(program, line.split(), env={"QKMS_PROFILE": "profile.toml"})


@either
async def test_commands_fail_and_change_nothing(tmp_path, monkeypatch, begin, problem):
    monkeypatch.chdir(tmp_path)
    root, certificate = write_ca(Path("ca"), begin)
    with DevelopmentPki(tmp_path / "pki").certificate_path.open("ab") as trusted:
        trusted.write(to_pem([certificate]))
    leaf = tmp_path / "old.pem"
    old = to_pem(root.issue("spiffe://example/service/a").chain)
    leaf.write_bytes(old)
    ca = CaSection(key_file=tmp_path / "ca/ca.key", passphrase_file=tmp_path / "ca/ca.passphrase")
    async with local_node(tmp_path, admin=(ALICE.uri,), ca=ca) as node, AsyncClient(node.profile()) as admin:
        await node.node.wait_root()
        write_profile(node.profile(), tmp_path / "profile.toml")
        monkeypatch.setattr(recover_admin, "load_started_config", lambda _: node.config)
        for program, line in (
            (main, "cert renew old.pem --ca ca"),
            (main, "cert issue service b --ca ca --dir new"),
            (main, "cert intermediate node-1 --ca ca --dir new"),
            (qkms_node, "init --ca ca --node node-1=127.0.0.1 --dir new"),
            (qkms_node, "recover-admin --dir new"),
        ):
            done = await asyncio.to_thread(run, program, line)
            assert done.exit_code == (1 if line.startswith("init") else 2), done.output
            assert problem.removesuffix(" on") in done.stderr
        assert ((tmp_path / "new").exists(), leaf.read_bytes()) == (False, old)
        assert await is_served(node.profile())
        assert any(problem in each for each in (await admin.status()).warnings)
        with pytest.raises(errors.QkmsError, match=problem):
            await asyncio.to_thread(renewal.renew, node.profile(), only_if_needed=False)


def test_root_that_was_issued_again_signs(tmp_path):
    root, expired = write_ca(tmp_path / "ca", -48 * HOUR)
    assert Authority(root.key, [expired, root.certificate]).issue(Subject("spiffe://example/service/a", "a"))
