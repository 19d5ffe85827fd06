"""Runs the programs of examples/systemd under the limits that their units set, without systemd. Needs root.

bubblewrap provides the mounts and the user, and libseccomp compiles the filters as systemd would. Home directories
stay visible, because Python may be installed in one.
"""

import ctypes
import errno
import os
import shlex
import shutil
import socket
import subprocess
import sys
from collections import defaultdict
from functools import cache
from mmap import PROT_EXEC, PROT_WRITE
from pathlib import Path

UNITS = Path(__file__).parents[3] / "examples" / "systemd"
USER = "999"
ALLOW = 0x7FFF0000
ERRNO = 0x00050000
EQUAL = 4
MASKED_EQUAL = 7


class Comparison(ctypes.Structure):
    _fields_ = (("argument", ctypes.c_uint), ("op", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64))


def missing():
    """The reason why this machine cannot apply the limits; empty if it can."""
    if os.geteuid() != 0:
        return "mount namespaces need root"
    if not (shutil.which("bwrap") and shutil.which("systemd-analyze")):
        return "bubblewrap or systemd is not installed: run `make test-tools` as root"
    return ""


def read_unit(program, instance):
    """The values of each setting, in order."""
    settings = defaultdict(list)
    for line in (UNITS / f"{program}@.service").read_text().splitlines():
        name, equals, value = line.partition("=")
        if equals and not line.startswith("#"):
            value = value.replace("%i", instance).replace("%S", "/var/lib")
            settings[name].append(value.replace("/opt/qkms/bin", str(Path(sys.executable).parent)))
    return settings


def confine(program, folder, scratch, *, variables=None, mounts=()):
    """The command of the program's unit for the instance in `folder`, which becomes its StateDirectory.

    `scratch`/run is its RuntimeDirectory. `variables`: of its EnvironmentFile. `mounts`: more options of bwrap.
    """
    unit = read_unit(program, folder.name)
    (scratch / "run").mkdir(parents=True, exist_ok=True)
    options = ["--die-with-parent", "--unshare-user", "--uid", USER, "--gid", USER, "--cap-drop", "ALL"]
    options += ["--ro-bind" if unit["ProtectSystem"] == ["strict"] else "--bind", "/", "/"]
    options += ["--dev", "/dev", "--tmpfs", "/var/lib", "--tmpfs", "/run"]
    if unit["PrivateTmp"] == ["yes"]:
        options += ["--tmpfs", "/tmp", "--tmpfs", "/var/tmp", "--ro-bind", UNITS.parents[1], UNITS.parents[1]]
    options += ["--bind", scratch / "proc", "/proc", "--bind", folder, f"/var/lib/{unit['StateDirectory'][0]}"]
    for name in unit["RuntimeDirectory"]:
        options += ["--bind", scratch / "run", f"/run/{name}"]
    options += [*mounts, "--remount-ro", "/var/lib", "--remount-ro", "/run"]
    options += ["--chdir", *(unit["WorkingDirectory"] or ["/"])]
    for assignment in unit["Environment"]:
        options += ["--setenv", *assignment.split("=", 1)]
    redirections = ""
    for number, (default, rules) in enumerate(_list_filters(unit), 3):
        _compile(default, rules, scratch / f"filter-{number}")
        options += ["--add-seccomp-fd", number]
        redirections += f" {number}<{shlex.quote(str(scratch))}/filter-{number}"
    command = unit["ExecStart"][0]
    for name, value in (variables or {}).items():
        command = command.replace(f"${name}", value)
    (scratch / "proc").mkdir(exist_ok=True)
    subset = ",subset=pid" if unit["ProcSubset"] == ["pid"] else ""
    steps = [
        shlex.join(["mount", "-t", "proc", "-o", f"nosuid{subset}", "proc", str(scratch / "proc")]),
        f"umask {unit['UMask'][0]}",
        f"ulimit -c {unit['LimitCORE'][0]}",
        f"exec {shlex.join(map(str, ['bwrap', *options, *shlex.split(command)]))}{redirections}",
    ]
    return [shutil.which("unshare"), "--mount", "sh", "-ec", "; ".join(steps)]


def _list_filters(unit):
    """Yields the default action and the rules of each filter: action, system call, and comparisons."""
    if unit["MemoryDenyWriteExecute"] == ["yes"]:
        denied = {"mmap": PROT_EXEC | PROT_WRITE, "mprotect": PROT_EXEC, "pkey_mprotect": PROT_EXEC}
        yield ALLOW, [(ERRNO | errno.EPERM, call, (2, MASKED_EQUAL, bits, bits)) for call, bits in denied.items()]
    families = {getattr(socket, name) for line in unit["RestrictAddressFamilies"] for name in line.split()}
    others = set(range(64)) - families
    yield ALLOW, [(ERRNO | errno.EAFNOSUPPORT, "socket", (0, EQUAL, family, 0)) for family in others]
    allowed = set()
    for line in unit["SystemCallFilter"]:
        calls = {call for name in line.removeprefix("~").split() for call in _expand(name)}
        allowed = allowed - calls if line.startswith("~") else allowed | calls
    # Calls that are newer than this systemd would get ENOSYS from it; glibc copes with either.
    yield ERRNO | getattr(errno, unit["SystemCallErrorNumber"][0]), [(ALLOW, call) for call in allowed]


@cache
def _read_groups():
    listing = subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True)
    groups = (part.splitlines() for part in listing.stdout.split("\n\n") if part.startswith("@"))
    return {name: [line.strip() for line in lines if "#" not in line] for name, *lines in groups}


def _expand(name):
    return [call for one in _read_groups()[name] for call in _expand(one)] if name.startswith("@") else [name]


def _compile(default, rules, path):
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(ctypes.c_uint32(default)))
    for action, call, *comparisons in rules:
        if (number := library.seccomp_syscall_resolve_name(call.encode())) >= 0:  # else of another architecture
            array = (Comparison * len(comparisons))(*comparisons)
            assert not library.seccomp_rule_add_array(context, ctypes.c_uint32(action), number, len(array), array)
    with path.open("wb") as file:
        assert not library.seccomp_export_bpf(context, file.fileno())
    library.seccomp_release(context)
