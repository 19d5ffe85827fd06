"""Runs pods of Kubernetes manifests on this machine, with what a kubelet does for them: volumes, users and probes.

Each pod has a network namespace, and a new address at each start. All are connected, and know each other by the
names of their headless Service.
"""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any

from deployments.containers import Image, Mount

Manifest = Mapping[str, Any]

_GET = r"""
exec 3<>/dev/tcp/{address}/{port}
printf 'GET {path} HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n' >&3
response=$(cat <&3)
echo "$response"
[[ $response = 'HTTP/1.1 200'* ]]
"""


class Network:
    """The namespaces of pods, and their name service: an /etc/hosts for each, in `folder`.

    `stale`: pairs of a pod and another one, whose new addresses the first does not learn, as behind a cache.
    """

    def __init__(self, namespaces: Mapping[str, str], folder: Path, names: Mapping[str, str]) -> None:
        self.namespaces = namespaces
        self.addresses: dict[str, str] = {}
        self.stale: set[tuple[str, str]] = set()
        self._folder = folder
        self._names = names
        self._numbers = count(1)
        self._known: dict[str, dict[str, str]] = {pod: {} for pod in namespaces}

    def hosts(self, pod: str) -> Path:
        return self._folder / f"{pod}.hosts"

    def enter(self, pod: str) -> list[str]:
        """The prefix of a command that runs on this machine, but with the network and host names of a pod."""
        script = 'mount --bind "$0" /etc/hosts && exec "$@"'
        return ["ip", "netns", "exec", self.namespaces[pod], "sh", "-c", script, str(self.hosts(pod))]

    def attach(self, pod: str) -> None:
        """Gives a pod a new address. Nothing answers at its previous one."""
        self.addresses[pod] = f"192.0.2.{next(self._numbers)}"
        _ip("-n", self.namespaces[pod], "address", "flush", "dev", "eth0")
        _ip("-n", self.namespaces[pod], "address", "add", f"{self.addresses[pod]}/24", "dev", "eth0")
        for reader, known in self._known.items():
            known |= {other: at for other, at in self.addresses.items() if (reader, other) not in self.stale}
            lines = (f"{at} {self._names.get(other, other)}\n" for other, at in known.items())
            self.hosts(reader).write_text("127.0.0.1 localhost\n" + "".join(lines))


@contextmanager
def connected(prefix: str, pods: Iterable[str], folder: Path, names: Mapping[str, str]) -> Iterator[Network]:
    """Gives each pod a network namespace; all are on one switch without a way out. `names`: their host names."""
    switch = f"{prefix}-switch"
    namespaces = {name: f"{prefix}-{name}" for name in pods}
    try:
        _ip("netns", "add", switch)
        _ip("-n", switch, "link", "add", "switch", "type", "bridge")
        _ip("-n", switch, "link", "set", "switch", "up")
        for number, inside in enumerate(namespaces.values()):
            _ip("netns", "add", inside)
            _ip("-n", switch, "link", "add", f"port{number}", "type", "veth", "peer", "eth0", "netns", inside)
            _ip("-n", switch, "link", "set", f"port{number}", "master", "switch", "up")
            for link in ("lo", "eth0"):
                _ip("-n", inside, "link", "set", link, "up")
        yield Network(namespaces, folder, names)
    finally:
        for namespace in (switch, *namespaces.values()):
            subprocess.run(["ip", "netns", "delete", namespace], capture_output=True, check=False)


def _ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, check=False)
    assert done.returncode == 0, f"ip {' '.join(arguments)}: {done.stderr.decode()}"


def project(place: Path, files: Mapping[str, Path], mode: int, group: int) -> None:
    """Writes a Secret's volume as a kubelet does: links through `..data`, which one rename replaces."""
    place.mkdir(parents=True, exist_ok=True)
    content = Path(tempfile.mkdtemp(prefix="..20", dir=place))
    content.chmod(0o755)
    for name, source in files.items():
        (content / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, content / name)
        os.chown(content / name, -1, group)
        (content / name).chmod(mode)
    (place / "..data_tmp").symlink_to(content.name)
    (place / "..data_tmp").rename(place / "..data")
    for entry in content.iterdir():
        if not (place / entry.name).is_symlink():
            (place / entry.name).symlink_to(f"..data/{entry.name}")
    for entry in list(place.iterdir()):
        if entry.name.startswith("..20") and entry != content:
            shutil.rmtree(entry)
        elif entry.is_symlink() and not entry.exists():
            entry.unlink()


@dataclass(frozen=True)
class Pod:
    """One pod. `folder` holds the volumes of all pods; `secrets` has a folder for each Secret."""

    name: str
    spec: Manifest
    image: Image
    folder: Path
    network: Network
    secrets: Path

    def prepare(self) -> None:
        """Does what precedes each start of the pod: a new address, the volumes, and the init containers."""
        self.network.attach(self.name)
        shutil.rmtree(self.folder / self.name, ignore_errors=True)
        for volume in self.spec["volumes"]:
            if "persistentVolumeClaim" in volume or "emptyDir" in volume:
                self._open_to_group(self.locate(volume["name"]))
        self.update_secrets()
        for container in self.spec.get("initContainers", ()):
            done = subprocess.run(self._in(container, container["command"]), capture_output=True, text=True)
            assert done.returncode == 0, done.stderr

    def update_secrets(self) -> None:
        """Brings the present content of its Secrets to the pod, which may be running."""
        for volume in filter(_is_secret, self.spec["volumes"]):
            files, mode = self._secret_files(volume)
            project(self.locate(volume["name"]), files, mode, self.spec["securityContext"]["fsGroup"])

    def locate(self, name: str) -> Path:
        """The folder of a volume. That of a claim outlasts the pod."""
        claim = self._find_volume(name).get("persistentVolumeClaim")
        return self.folder / claim["claimName"] if claim else self.folder / self.name / name

    def main(self) -> list[str]:
        """The command of the first container."""
        container = self.spec["containers"][0]
        program = container.get("command") or self.image.words("ENTRYPOINT")
        return self.inside(*program, *container.get("args", ()))

    def probe(self, name: str) -> list[str]:
        """The command of a probe of the first container."""
        probe = self.spec["containers"][0][name]
        if "exec" in probe:
            return self.inside(*probe["exec"]["command"])
        return self.get(probe["httpGet"]["port"], probe["httpGet"]["path"])

    def get(self, port: int, path: str) -> list[str]:
        """The command that prints the response to a request at the pod's address, and fails unless it is 200."""
        script = _GET.format(address=self.network.addresses[self.name], port=port, path=path)
        return [*self.network.enter(self.name), "bash", "-ec", script]

    def inside(self, *words: str) -> list[str]:
        """The command that runs `words` in the first container."""
        return self._in(self.spec["containers"][0], words)

    def _find_volume(self, name: str) -> Manifest:
        return next(volume for volume in self.spec["volumes"] if volume["name"] == name)

    def _in(self, container: Manifest, words: Sequence[str]) -> list[str]:
        assert container["securityContext"]["readOnlyRootFilesystem"]
        environment = {v["name"]: v.get("value", self.name) for v in container.get("env", ())}
        mounts = [Mount(self.network.hosts(self.name), "/etc/hosts", read_only=True)]
        for mount in container["volumeMounts"]:
            path = re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], mount.get("subPathExpr", "."))
            target = Path(mount["mountPath"])
            for outer in (each for each in mounts if target.is_relative_to(each.target)):
                (outer.source / target.relative_to(outer.target)).mkdir(exist_ok=True)
            read_only = mount.get("readOnly", False) or _is_secret(self._find_volume(mount["name"]))
            mounts.append(Mount((self.locate(mount["name"]) / path).resolve(), str(target), read_only))
        context = self.spec["securityContext"]
        image = replace(self.image, user=f"{context['runAsUser']}:{context['runAsGroup']}")
        enter = [str(shutil.which("ip")), "netns", "exec", self.network.namespaces[self.name]]
        return [*enter, *image.command(words, mounts, environment)]

    def _open_to_group(self, place: Path) -> None:
        """Creates a volume, or opens an existing one to the pod's group, as some drivers do at each start."""
        place.mkdir(parents=True, exist_ok=True)
        for path in (place, *place.rglob("*")):
            if not path.is_symlink():
                os.chown(path, -1, self.spec["securityContext"]["fsGroup"])
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))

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


def _is_secret(volume: Manifest) -> bool:
    return "secret" in volume or "projected" in volume
