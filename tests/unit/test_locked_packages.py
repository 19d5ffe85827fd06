"""What the Makefile installs from uv.lock: no development tools for a demo, and nothing that needs a compiler."""

import shutil
import subprocess
import tomllib
from functools import cache
from importlib.metadata import distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.tags import compatible_tags, cpython_tags
from packaging.utils import parse_wheel_filename

ROOT = Path(__file__).parents[2]
LOCKED = {
    (each["name"], each["version"]): each for each in tomllib.loads((ROOT / "uv.lock").read_text())["package"]
}
PURE_WITHOUT_WHEEL = {"pysyncobj"}
NEWEST_GLIBC = 34  # of RHEL 9


def run(*command):
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()


@cache
def find_sync_options(target):
    (line,) = (line for line in run("make", "--dry-run", "--always-make", target) if "uv sync " in line)
    return set(line.partition("uv sync ")[2].replace("--group ", "--group=").split())


@cache
def list_installed(target):
    """The pinned requirements of a target, for all platforms."""
    uv = ROOT / ".tools/bin/uv" if (ROOT / ".tools/bin/uv").exists() else shutil.which("uv")
    options = find_sync_options(target) - {"--locked", "--inexact"}
    plain = ("--no-hashes", "--no-header", "--no-annotate", "--no-emit-project")
    return [Requirement(line) for line in run(uv, "export", "--frozen", *plain, *options)]


def list_names(target):
    return {each.name for each in list_installed(target)}


@pytest.mark.parametrize("target", ["demo", "up", "protos"])
def test_trying_qkms_neither_installs_nor_removes_development_tools(target):
    tools = {"grpcio-tools", "mypy", "ruff", "pytest", "mkdocs", "playwright"}
    assert tools <= list_names("test")
    assert not tools & list_names(target)
    assert "--inexact" in find_sync_options(target)


def test_up_installs_what_the_manual_uses_with_its_cluster():
    assert {"nicegui", "matplotlib", "sqlalchemy", "pyjwt", "hvac", "botocore", "pykmip"} <= list_names("up")


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
@pytest.mark.parametrize("minor", [14, 15])
def test_no_package_needs_a_compiler(minor, machine):
    platforms = [f"manylinux_2_{glibc}_{machine}" for glibc in range(5, NEWEST_GLIBC + 1)]
    platforms += [f"manylinux{name}_{machine}" for name in (1, 2010, 2014)]
    supported = {
        *cpython_tags((3, minor), [f"cp3{minor}"], platforms),
        *compatible_tags((3, minor), f"cp3{minor}", platforms),
    }
    environment = {
        "python_version": f"3.{minor}",
        "python_full_version": f"3.{minor}.0",
        "platform_machine": machine,
        "sys_platform": "linux",
    }
    without_wheel = set()
    for requirement in list_installed("test"):
        if requirement.marker is None or requirement.marker.evaluate(environment):
            (pin,) = requirement.specifier
            wheels = LOCKED[requirement.name, pin.version].get("wheels", [])
            if not any(parse_wheel_filename(each["url"].rpartition("/")[2])[3] & supported for each in wheels):
                without_wheel.add(requirement.name)
    assert without_wheel == PURE_WITHOUT_WHEEL


@pytest.mark.parametrize("name", PURE_WITHOUT_WHEEL)
def test_a_package_without_a_wheel_is_pure_python(name):
    assert "-none-any" in distribution(name).read_text("WHEEL")
