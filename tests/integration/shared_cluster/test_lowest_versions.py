"""The wheel works with the lowest versions that it allows, against nodes with current ones.

The steps are in `sdk_tour`, which runs in an environment of its own.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from functools import cache
from importlib.metadata import version
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from networks.wiretap import X25519MLKEM768, Wiretap, negotiated_group
from qkms.addresses import split_address
from qkms_client import Rule
from qkms_dev.cluster.logins import write_login_variables
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
TOUR = ROOT / "tests/support/sdk_programs/sdk_tour.py"
PROJECT = ROOT / "pyproject.toml"
DECLARED = tomllib.loads(PROJECT.read_text())["project"]
FOR_SERVERS = {"node", "testing", "pkcs11", "tracing", "kme", "plot", "console", "dev"}
SDK_EXTRAS = tuple(sorted(set(DECLARED["optional-dependencies"]) - FOR_SERVERS))


def uv(*arguments, stdin=None):
    program = shutil.which("uv") or ROOT / ".tools/bin/uv"
    done = subprocess.run([program, *arguments], input=stdin, capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    folder = tmp_path_factory.mktemp("wheel")
    uv("build", "--wheel", "--out-dir", folder)
    return next(folder.glob("*.whl"))


@pytest.fixture(scope="module")
def install(wheel, tmp_path_factory):
    """Returns the Python of an environment with the wheel and some extras."""

    @cache
    def install(extras):
        folder = tmp_path_factory.mktemp("environment")
        python = folder / "bin/python"
        uv("venv", "--python", sys.executable, folder)
        # To uv, the requirements of a wheel are not direct ones.
        lowest = ("--resolution", "lowest-direct", "--only-binary", "cryptography,grpcio,protobuf")
        uv("pip", "install", "--python", python, *lowest, "-r", PROJECT, *(f"--extra={one}" for one in extras))
        uv("pip", "install", "--python", python, "--no-deps", wheel)
        return python

    return install


@pytest.fixture
def run(install, healthy, tmp_path):
    layout = healthy.cluster.layout
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")} | {
        "QKMS_PROFILE": str(layout.service_profile("payments")),
        "PEER_PROFILE": str(layout.service_profile("ledger")),
        "OPERATOR_PROFILE": str(layout.profile),
    }

    def run(step, extras=SDK_EXTRAS, through=(), **more):
        done = subprocess.run(
            [install(extras), "-P", *through, TOUR, step],
            capture_output=True,
            text=True,
            cwd=tmp_path,
            env={name: value for name, value in (environment | more).items() if value is not None},
            timeout=patient(120),
        )
        assert done.returncode == 0, done.stderr
        assert "Warning" not in done.stderr

    return run


def list_versions(python):
    installed = json.loads(uv("pip", "list", "--python", python, "--format", "json"))
    return {one["name"]: Version(one["version"]) for one in installed}


def test_installed_versions_are_the_lower_bounds(install):
    required = [
        one for one in map(Requirement, DECLARED["dependencies"]) if not one.marker or one.marker.evaluate()
    ]
    bounds = {one.name: Version(end.version) for one in required for end in one.specifier if end.operator == ">="}
    installed = list_versions(install(SDK_EXTRAS))
    assert {name: installed[name] for name in bounds} == bounds


@pytest.mark.parametrize(
    "step",
    [
        "import_everything",
        "show_every_help",
        "use_client",
        "use_async_client",
        "use_command_line",
        "list_everything",
        "sign_with_key_objects",
        "encrypt_a_column",
        "agree_on_a_session",
        "import_and_export",
        "verify_an_audit_export",
    ],
)
def test_the_sdk_works(step, run):
    run(step)


def test_the_sdk_works_under_gevent(run, install):
    uv("pip", "install", "--python", install(SDK_EXTRAS), f"gevent=={version('gevent')}")
    run("use_client", through=("-m", "gevent.monkey"))


def test_a_service_logs_in(run, healthy):
    healthy.operator.create_policy("dev-pod", [Rule(("crypto.random",))])
    healthy.operator.create_role("dev-pod", principals=["spiffe://qkms.dev/service/dev-pod"], policies=["dev-pod"])
    try:
        words = shlex.split(write_login_variables(healthy.cluster, healthy.operator).read_text(), comments=True)
        run("log_in", QKMS_PROFILE=None, **dict(word.split("=", 1) for word in words if "=" in word))
    finally:
        healthy.operator.delete_issuer("dev")
        healthy.operator.delete_role("dev-pod")
        healthy.operator.delete_policy("dev-pod")


def test_the_memory_server_works_with_protobuf_6(run, install):
    assert list_versions(install(("testing",)))["protobuf"].major == 6
    run("use_memory_server", ("testing",))


def test_tls_is_hybrid_and_calls_move_to_the_crypto_port(run, healthy):
    with Wiretap(split_address(healthy.cluster.network.rpc("node-1"))) as tap:
        run("encrypt_a_megabyte", ADDRESS=tap.address)
    # The check of the node's identity, on pyOpenSSL, and the channel of grpcio.
    groups = [negotiated_group(one.from_server) for one in tap.recordings]
    assert len(groups) >= 2
    assert set(groups) == {X25519MLKEM768}
    assert sum(len(one.from_client) for one in tap.recordings) < 500_000


def test_the_sdk_resolves_beside_dbt_and_snowflake(wheel):
    """dbt-adapters has dbt's bound on protobuf. dbt-core itself needs a package whose build downloads a file."""
    wanted = f"qkms @ {wheel.as_uri()}\ndbt-adapters==1.25.0\nsnowflake-connector-python==5.4.0"
    resolved = uv("pip", "compile", "--python", sys.executable, "--only-binary", ":all:", "-", stdin=wanted)
    assert re.search(r"^protobuf==6\.", resolved, re.MULTILINE)
