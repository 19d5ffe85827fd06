"""Builds the files of a release, for `make dist`. docs/start/install.md says what each is for.

They have no subfolders, because the attachments of a repository's release cannot have any.
"""

import argparse
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[1]
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
WITHOUT_WHEEL = re.compile(r"^pysyncobj==(?:.*\\\n)*.*\n", re.MULTILINE)
"""The requirement that is published only as source. Building it on a host would fetch tools without hashes."""

REQUIREMENTS = f"""\
# qkms {VERSION} and the libraries of a node, in the versions that it was tested with. Run this in the same folder:
#     pip install -r requirements.txt
--only-binary :all:
"""
BUILD_STAGE = """\
# A node, and the command lines of the SDK. Build it in the release's folder:
#     podman build --file Containerfile --tag qkms .

FROM {base} AS build
WORKDIR /src
COPY requirements.txt *.whl ./
RUN python3 -m venv --without-pip /opt/qkms \\
    && pip --python /opt/qkms/bin/python install --no-cache-dir --require-hashes -r requirements.txt
"""


def build_packages(folder: Path, uv: str) -> None:
    """Builds all that a deployment needs: sdist, wheels, requirements, playbooks, Containerfile and chart."""
    _run(uv, "build", "--quiet", "--no-create-gitignore", "--out-dir", folder)
    _write_requirements(folder, uv)
    for path in (ROOT / "examples/ansible").glob("[a-z]*.*"):
        shutil.copy(path, folder)
    # The image differs from that of a checkout only in the stage that fills /opt/qkms.
    last_stage = (ROOT / "examples/container/Containerfile").read_text().rpartition("\nFROM ")[2]
    (folder / "Containerfile").write_text(f"{BUILD_STAGE.format(base=last_stage.split()[0])}\nFROM {last_stage}")
    _pack_chart(folder / f"qkms-chart-{VERSION}.tgz")


def build_release(folder: Path, uv: str, site: Path) -> None:
    """Builds the packages, and adds the manual's site, the SBOM and the checksums."""
    build_packages(folder, uv)
    _pack(site, f"qkms-manual-{VERSION}", folder / f"qkms-manual-{VERSION}.tar.gz")
    (folder / "qkms.cdx.json").write_text(_export(uv, "--all-extras", "--format=cyclonedx1.5"))
    sums = "".join(f"{_digest(path)}  {path.name}\n" for path in sorted(folder.iterdir()))
    (folder / "SHA256SUMS").write_text(sums)


def _write_requirements(folder: Path, uv: str) -> None:
    """Names the release's own wheels by their paths, so that no index is ever asked for `qkms`."""
    locked = _export(uv, "--extra=node", "--no-emit-project", "--no-header", "--no-annotate")
    with TemporaryDirectory() as temporary:
        sources = Path(temporary, "sources.txt")
        sources.write_text("".join(WITHOUT_WHEEL.findall(locked)))
        _run(uv, "tool", "run", "--quiet", "pip", "wheel", "--no-deps", "--wheel-dir", folder, "-r", sources)
    own = "".join(
        f"./{path.name} \\\n    --hash=sha256:{_digest(path)}\n" for path in sorted(folder.glob("*.whl"))
    )
    (folder / "requirements.txt").write_text(REQUIREMENTS + own + WITHOUT_WHEEL.sub("", locked))


def _pack_chart(target: Path) -> None:
    """Gives the chart the version in its file's name, because a repository finds a chart by its own version."""
    with TemporaryDirectory() as temporary:
        chart = shutil.copytree(ROOT / "examples/chart", Path(temporary, "qkms"))
        path = chart / "Chart.yaml"
        versions = f'version: {VERSION}\nappVersion: "{VERSION}"'
        path.write_text(re.sub(r"(?m)^version:.*", versions, path.read_text()))
        _pack(chart, "qkms", target)


def _pack(source: Path, name: str, target: Path) -> None:
    with tarfile.open(target, "w:gz") as archive:
        archive.add(source, name, filter=_forget_owner)


def _forget_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def _export(uv: str, *options: str) -> str:
    return _run(uv, "export", "--quiet", "--locked", "--no-dev", *options)


def _digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def _run(*command: str | Path) -> str:
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}this command failed: {' '.join(map(str, command))}")
    return done.stdout


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="a new folder for the release")
    parser.add_argument("site", type=Path, help="the folder that `make docs` has built")
    arguments = parser.parse_args()
    arguments.folder.mkdir(parents=True)
    build_release(arguments.folder.resolve(), os.environ.get("UV", "uv"), arguments.site)  # `uv run` sets UV
