"""Builds a Containerfile and runs the image on a machine without a container engine, in namespaces. Needs root.

This machine's root file system stands in for the base image. Instructions run unchanged, on an overlay above it.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

BASE_PATH = f"{sys.base_prefix}/bin:/usr/bin:/bin"
"""As in the official image of Python, which has `python` and `pip`."""


def missing() -> str:
    """The reason why this machine cannot run containers in this way; empty if it can."""
    if os.geteuid() != 0:
        return "namespaces need root"
    if not os.access("/dev/shm", os.W_OK):
        return "there is no /dev/shm for the layers of the image"
    probe = "mount --make-rprivate / && mount -t tmpfs tmpfs /mnt && mkdir /mnt/u /mnt/w /mnt/r"
    overlay = "mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/u,workdir=/mnt/w /mnt/r"
    done = subprocess.run(["unshare", "--mount", "sh", "-c", f"{probe} && {overlay}"], capture_output=True)
    return f"this machine cannot mount an overlay: {done.stderr.decode().strip()[:100]}" if done.returncode else ""


@dataclass(frozen=True)
class Mount:
    """A folder or file of this machine, and its place in the container."""

    source: Path
    target: str
    read_only: bool = False


@dataclass(frozen=True)
class Image:
    """`layer`: the files that differ from the base image. `settings`: instructions such as CMD, as written."""

    layer: Path
    environment: Mapping[str, str] = field(default_factory=lambda: {"PATH": BASE_PATH})
    folder: str = "/"
    user: str = "0:0"
    settings: Mapping[str, str] = field(default_factory=dict)

    def within(self, *parts: str) -> Path:
        """Where the layer has a path of the image. Absolute parts replace the earlier ones, as in a shell."""
        return self.layer / PurePosixPath("/", *parts).relative_to("/")

    def words(self, instruction: str) -> list[str]:
        """The command of ENTRYPOINT, CMD or HEALTHCHECK, which must be in exec form."""
        text = self.settings[instruction]
        return list(json.loads(text[text.index("[") :]))

    def command(
        self, words: Sequence[str], mounts: Sequence[Mount] = (), environment: Mapping[str, str] | None = None
    ) -> list[str]:
        """The command that runs `words` in a container: read-only, without capabilities, as the image's user."""
        for mount in mounts:  # an engine creates missing folders
            if mount.source.is_dir():
                self.within(mount.target).mkdir(parents=True, exist_ok=True)
        user, group = self.user.split(":")
        confined = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", "--no-new-privs"]
        confined += ["--bounding-set=-all", "--inh-caps=-all", "--pdeathsig=KILL"]
        return self._inside([*confined, *words], f"lowerdir={self.layer}:/", mounts, environment or {})

    def build(self, words: Sequence[str]) -> None:
        """Runs a command as root that changes the layer. Raises AssertionError if it fails."""
        work = self.layer.with_name(f"{self.layer.name}.work")
        work.mkdir(exist_ok=True)
        # Proxies and certificates of this machine, which an engine passes to builds.
        given = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL"))}
        options = f"lowerdir=/,upperdir={self.layer},workdir={work}"
        command = self._inside(words, options, (), {**given, **self.environment})
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 0, f"{shlex.join(words)}: {done.stdout}{done.stderr}"

    def _inside(
        self, words: Sequence[str], overlay: str, mounts: Sequence[Mount], environment: Mapping[str, str]
    ) -> list[str]:
        root = self.layer.with_name("root")
        root.mkdir(exist_ok=True)
        steps = [
            "mount --make-rprivate /",
            f"mount -t overlay overlay -o {overlay} {root}",
            f"mount --rbind /dev {root}/dev",
            f"mount -t proc proc {root}/proc",
        ]
        for mount in mounts:
            steps.append(f"mount --bind {shlex.quote(str(mount.source))} {root}{mount.target}")
            if mount.read_only:
                steps.append(f"mount -o remount,bind,ro {root}{mount.target}")
        variables = {**self.environment, **environment}
        clean = ["env", "-i", f"--chdir={self.folder}", *(f"{name}={value}" for name, value in variables.items())]
        steps.append(f"exec chroot {root} {shlex.join([*clean, *words])}")
        return ["unshare", "--mount", "sh", "-euc", "\n".join(steps)]


def build(containerfile: Path, context: Path, folder: Path) -> Image:
    """Runs the instructions of a Containerfile and returns its last stage. `folder` must be on a tmpfs."""
    text = re.sub(r"\\\n\s*", "", re.sub(r"^#.*\n", "", containerfile.read_text(), flags=re.MULTILINE))
    stages: dict[str, Image] = {}
    image = Image(folder)
    for line in filter(None, text.splitlines()):
        instruction, _, rest = line.partition(" ")
        words = shlex.split(rest)
        if instruction == "FROM":
            name = words[2] if len(words) == 3 else "last"
            image = Image(folder / name)
            _open_python(image)
        elif instruction == "RUN":
            image.build(["sh", "-c", rest])
        elif instruction == "COPY":
            _copy(words, context, stages, image)
        elif instruction == "ENV":
            image = replace(image, environment={**image.environment, **dict(w.split("=", 1) for w in words)})
        elif instruction == "WORKDIR":
            image = replace(image, folder=rest)
            image.within(rest).mkdir(parents=True, exist_ok=True)
        elif instruction == "USER":
            image = replace(image, user=rest)
        else:
            image = replace(image, settings={**image.settings, instruction: rest})
        stages[image.layer.name] = image
    return image


def _open_python(image: Image) -> None:
    """Lets every user reach this machine's Python, as in the base image, even if it is below /root."""
    image.layer.mkdir()
    closed = [path for path in Path(sys.base_prefix).parents if not path.stat().st_mode & 0o001]
    for path in closed:
        image.build(["chmod", "o+x", str(path)])


def _copy(words: Sequence[str], context: Path, stages: Mapping[str, Image], image: Image) -> None:
    """Copies as COPY does: files into a folder whose name ends with /, and the contents of folders."""
    *sources, target = (word for word in words if not word.startswith("--"))
    for source in sources:
        above = stages[words[0].removeprefix("--from=")].layer if words[0].startswith("--from=") else context
        place = image.within(image.folder, target)
        if (above / source.removeprefix("/")).is_dir():
            # Other tests may be compiling modules of this checkout: their unfinished files vanish.
            unfinished = shutil.ignore_patterns("*.pyc.*")
            shutil.copytree(
                above / source.removeprefix("/"), place, symlinks=True, ignore=unfinished, dirs_exist_ok=True
            )
        else:
            for path in list(above.glob(source)) or [above / source]:
                shutil.copy(path, place)
