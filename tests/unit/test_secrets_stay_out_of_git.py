"""In a repository, `git add -A` selects nothing from the folders that qkms creates for secrets."""

import os
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from structlog.testing import capture_logs

from qkms.fs.secret_folders import create_secret_folder
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from runbooks.documented_commands import GROUPS
from sdk_rigs.profile_files import write_profile

INIT = "qkms-node init --cluster example --metrics " + " ".join(f"--node n{n}=127.0.0.{n}" for n in (1, 2, 3))


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    git("init")


def git(*words):
    return subprocess.check_output(["git", *words], env={"PATH": os.environ["PATH"]}, text=True)


def list_added():
    git("add", "-A")
    return git("ls-files").split()


def run(line):
    program, *words = line.split()
    done = CliRunner().invoke(GROUPS[program], words)
    assert done.exit_code == 0, done.output


@pytest.mark.parametrize("options", ["", "--company-ca"])
def test_a_new_cluster(options):
    run(f"{INIT} {options}")
    assert list_added() == []


def test_a_moved_ca_and_the_folders_for_a_restore():
    run(INIT)
    Path("example/ca").rename("safe")
    run(f"{INIT} --ca safe --dir example --for-restore")
    assert list_added() == []


def test_a_new_certificate():
    run(INIT)
    run("qkms --profile example/operator/profile.toml --timeout 0.1 cert issue service billing --ca example/ca")
    assert Path("billing/billing.key").exists()
    assert list_added() == []


def test_the_values_for_kubernetes_can_be_committed():
    run("qkms-node init --kubernetes --cluster example")
    assert list_added() == [f"example/{name}.yaml" for name in ("kustomization", "namespace", "values")]
    assert ".gitignore" not in Path("example/kustomization.yaml").read_text()


def test_a_folder_of_the_user_is_not_hidden():
    Path("notes").touch()
    create_secret_folder(Path(), exist_ok=True)
    assert list_added() == ["notes"]


@pytest.mark.node
@pytest.mark.slow
def test_shares_in_the_users_own_folder(tmp_path_factory):
    Path(".gitignore").write_text("*.log")
    for name in ("own.log", "notes.txt"):
        Path(name).touch()
    with capture_logs(), MemoryServer(timeout_s=patient(15)) as server:
        profile = write_profile(server.profile("operator"), tmp_path_factory.mktemp("profile") / "profile.toml")
        run(f"qkms recovery init --out-dir . --profile {profile}")
    assert len(list(Path().glob("recovery-*"))) == 5
    assert list_added() == [".gitignore", "notes.txt"]
