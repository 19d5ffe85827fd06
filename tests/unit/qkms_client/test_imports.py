"""What a short-lived program does not load. `make bench-api ARGS="--only programs"` measures the rest."""

import os
import subprocess
import sys

import pytest

from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

LIST_MODULES = "import atexit, sys; atexit.register(lambda: print(*sys.modules, file=sys.stderr))\n"
QKMS = "from qkms.cli.entry_points import qkms; qkms()"
LIBRARIES = {"grpc", "google.protobuf", "cryptography", "OpenSSL", "asyncio"}
NEVER_NEEDED = {"importlib.metadata", "zipfile", "_strptime", "qkms_client.aio", "sqlalchemy", "jwt", "qkms_node"}
OTHER_SERVICES = {
    "qkms.audit",
    "qkms.crypto.backup",
    "qkms.sites",
    "qkms_client.age",
    "qkms_client.backups",
    "qkms_client.formats",
    "qkms_client.sync.client",
    "qkms_client.sync.keys",
    "qkms_client.types.restore",
    "qkms_client.verdict",
}


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as client:
        client.create_key("cards")
        profile = write_profile(client.profile, tmp_path_factory.mktemp("profile") / "profile.toml")
        yield os.environ | {"QKMS_PROFILE": str(profile)}


def list_modules(code, *arguments, environment=None):
    command = [sys.executable, "-c", LIST_MODULES + code, *arguments]
    done = subprocess.run(command, input="4111", capture_output=True, text=True, env=environment)
    assert done.returncode == 0, done.stderr
    return set(done.stderr.split())


def list_commands(modules):
    return {name.rpartition(".")[2] for name in modules if name.startswith("qkms_client.cli.commands.")}


def test_the_package_loads_no_library():
    assert not list_modules("import qkms_client") & {*LIBRARIES, "qkms_client.types", "qkms_client.errors"}


def test_the_help_loads_no_library_and_no_command():
    loaded = list_modules(QKMS, "--help")
    assert (loaded & LIBRARIES, list_commands(loaded)) == (set(), set())


def test_the_first_call_loads_no_module_of_the_sdk(environment):
    """A signal handler or the child of a fork could find such a module half loaded."""
    imported = list_modules("from qkms_client import Client")
    call = "from qkms_client import Client\nwith Client.from_profile() as kms: kms.encrypt('cards', b'x')"
    used = list_modules(call, environment=environment)
    assert not used & {*NEVER_NEEDED, "click"}
    assert not {name for name in used - imported if name.startswith("qkms")}


def test_encrypt_loads_no_other_service_and_no_other_command(environment):
    loaded = list_modules(QKMS, "encrypt", "cards", "--base64", environment=environment)
    assert not loaded & (NEVER_NEEDED | OTHER_SERVICES)
    assert list_commands(loaded) == {"encryption", "crypto"}


def test_the_commands_for_files_load_no_other_service(environment, tmp_path):
    sealed = str(tmp_path / "card.age")
    for command in (("encrypt-file", "cards", "-", "--out", sealed), ("decrypt-file", sealed)):
        loaded = list_modules(QKMS, *command, environment=environment)
        assert loaded & (NEVER_NEEDED | OTHER_SERVICES) == {"qkms_client.age"}
    assert (tmp_path / "card").read_text() == "4111"
