"""Runs pods of Kubernetes manifests on this machine, with what a kubelet does for them: volumes, users and probes.

Each pod has a network namespace. All are connected, and know each other by the names of their headless Service.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from containers import Image, Mount

Manifest = Mapping[str, Any]


@contextmanager
def connected(prefix: str, addresses: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Gives each name a network namespace with its address; all are on one switch without a way out.

    Yields the namespaces by name, and deletes them at the end.
    """
    switch, namespaces = f"{prefix}-switch", {name: f"{prefix}-{name}" for name in addresses}
    try:
        _ip("netns", "add", switch)
        _ip("-n", switch, "link", "add", "switch", "type", "bridge")
        _ip("-n", switch, "link", "set", "switch", "up")
        for number, (name, inside) in enumerate(namespaces.items()):
            _ip("netns", "add", inside)
            _ip("-n", switch, "link", "add", f"port{number}", "type", "veth", "peer", "eth0", "netns", inside)
            _ip("-n", switch, "link", "set", f"port{number}", "master", "switch", "up")
            _ip("-n", inside, "address", "add", f"{addresses[name]}/24", "dev", "eth0")
            for link in ("lo", "eth0"):
                _ip("-n", inside, "link", "set", link, "up")
        yield namespaces
    finally:
        for namespace in (switch, *namespaces.values()):
            subprocess.run(["ip", "netns", "delete", namespace], capture_output=True, check=False)


def _ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, check=False)
    assert done.returncode == 0, f"ip {' '.join(arguments)}: {done.stderr.decode()}"


@dataclass(frozen=True)
class Pod:
    """One pod. `folder` holds its volumes, `hosts` is its /etc/hosts, `secrets` has a folder for each Secret."""

    name: str
    spec: Manifest
    image: Image
    folder: Path
    hosts: Path
    namespace: str
    secrets: Path

    def prepare(self) -> None:
        """Mounts the volumes as at each start of the pod, then runs the init containers."""
        for volume in (*self.spec.get("volumes", ()), *self.spec.get("volumeClaimTemplates", ())):
            self._fill(volume)
        for container in self.spec.get("initContainers", ()):
            done = subprocess.run(self._in(container, container["command"]), capture_output=True, text=True)
            assert done.returncode == 0, done.stderr

    def main(self) -> list[str]:
        """The command of the first container."""
        container = self.spec["containers"][0]
        program = container.get("command") or self.image.words("ENTRYPOINT")
        return self.inside(*program, *container.get("args", ()))

    def probe(self, name: str) -> list[str]:
        """The command of a probe of the first container."""
        return self.inside(*self.spec["containers"][0][name]["exec"]["command"])

    def inside(self, *words: str) -> list[str]:
        """The command that runs `words` in the first container."""
        return self._in(self.spec["containers"][0], words)

    def _in(self, container: Manifest, words: Sequence[str]) -> list[str]:
        assert container["securityContext"]["readOnlyRootFilesystem"]
        environment = {v["name"]: v.get("value", self.name) for v in container.get("env", ())}
        mounts = [Mount(self.hosts, "/etc/hosts", read_only=True)]
        for mount in container["volumeMounts"]:
            path = re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], mount.get("subPathExpr", "."))
            source = (self.folder / mount["name"] / path).resolve()
            mounts.append(Mount(source, mount["mountPath"], mount.get("readOnly", False)))
        context = self.spec["securityContext"]
        image = replace(self.image, user=f"{context['runAsUser']}:{context['runAsGroup']}")
        return [
            str(shutil.which("ip")),
            "netns",
            "exec",
            self.namespace,
            *image.command(words, mounts, environment),
        ]

    def _fill(self, volume: Manifest) -> None:
        """Creates a volume, or opens an existing one to the pod's group, as some drivers do at each start."""
        group = self.spec["securityContext"]["fsGroup"]
        if "metadata" in volume:
            place = self.folder / volume["metadata"]["name"]
            place.mkdir(parents=True, exist_ok=True)
            for path in (place, *place.rglob("*")):
                os.chown(path, -1, group)
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
            return
        place = self.folder / volume["name"]
        shutil.rmtree(place, ignore_errors=True)
        (place / "..data").mkdir(parents=True)
        files, mode = self._secret_files(volume)
        for path, source in files.items():
            file = place / "..data" / path
            file.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, file)
            os.chown(file, 0, group)
            file.chmod(mode)
        for entry in (place / "..data").iterdir():
            (place / entry.name).symlink_to(f"..data/{entry.name}")

    def _secret_files(self, volume: Manifest) -> tuple[dict[str, Path], int]:
        if "secret" in volume:
            secret = volume["secret"]
            folder = self.secrets / secret["secretName"]
            assert folder.exists() or secret.get("optional")
            return {path.name: path for path in folder.glob("*")}, secret["defaultMode"]
        files = {}
        for source in volume["projected"]["sources"]:
            for item in source["secret"]["items"]:
                files[item["path"]] = self.secrets / source["secret"]["name"] / item["key"]
        return files, volume["projected"]["defaultMode"]
