"""Prints a host's state as JSON for the playbooks, or says why it cannot take its node. It changes nothing."""

import json
import platform
import re
import socket
import sys
import tomllib
from pathlib import Path
from subprocess import DEVNULL, call
from typing import Any


def _succeeds(script: str, *arguments: str) -> bool:
    script = f"PATH=$PATH:/usr/sbin:/sbin; {script}"  # su keeps the path of the user who has logged in
    return call(["/bin/sh", "-c", script, "sh", *arguments], stdout=DEVNULL, stderr=DEVNULL) == 0


def _is_current(python: str) -> bool:
    return _succeeds('"$1" -c "import sys; sys.exit(sys.version_info < (3, 14))"', python)


def _is_local(address: str) -> bool:
    try:
        family, *_, place = socket.getaddrinfo(address.rpartition(":")[0].strip("[]"), 0)[0]
        socket.create_server(place, family=family).close()
    except OSError:
        return address.startswith("[::]")  # a node falls back to IPv4
    return True


def _require(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(problem)


def _parse(text: str, source: object) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        sys.exit(f"{source} is not valid TOML: {error}. Correct it.")


def _describe_programs(is_interrupted: bool) -> dict[str, object]:
    """Returns the installed release, and whether pip has left it incomplete. stage.yml has the repair."""
    entries = list(Path("/opt/qkms").glob("lib/*/site-packages/*"))
    packages = [path for path in entries if path.suffix == ".dist-info"]
    versions = [path.stem.split("-")[1] for path in packages if path.name.startswith("qkms-")]
    has_leftovers = len(versions) > 1 or any(path.name.startswith("~") for path in entries)
    is_complete = all((path / "INSTALLER").exists() for path in packages)
    return {
        "version": max(versions, key=lambda text: [int(part) for part in re.findall(r"\d+", text)], default="0"),
        "needs_repair": is_interrupted or has_leftovers or not is_complete,
    }


node, uid, offered_config, offered_certificate, *mounts = json.load(sys.stdin)
_succeeds("test -d /opt/qkms && flock /opt/qkms true")  # waits for the last step of an interrupted run
secrets = Path("/etc/qkms", node)
nodes = {path.parent.name for top in ("/etc", "/var/lib") for path in Path(top).glob("qkms/*/node.tom[l]")}
runs = _succeeds('systemctl is-active "qkms-node@$1"', node)
has_ledger = any(Path("/var/lib/qkms").glob("*/*.bootstrapped"))
is_installing, is_upgrading = (Path("/opt/qkms", mark).exists() for mark in ("installing", "upgrading"))
is_new = not (runs or has_ledger) and (not nodes or is_installing)
is_same = (secrets / "node.pem").exists() and offered_certificate in (secrets / "node.pem").read_text()
offered = _parse(offered_config, f"Your {node}/node.toml")
_require(
    is_new or is_same or not offered.get("cluster", {}).get("await_restore"),
    "Your folder is for a restore, but this host still has a node. Check the inventory. If you give that node up, "
    "move it out of /etc/qkms and /var/lib/qkms (docs/operate/restore.md#reuse-a-host).",
)
_require(nodes <= {node}, f"This host has {', '.join(nodes - {node})}. Name each host after its only node.")
_require(is_new or secrets.exists(), f"This host has a node, but no {secrets}. See docs/operate/ansible.md.")
if Path("/opt/qkms/bin/pip").exists():
    advice = "Move it to a newer one first, as the upgrade steps of 0.13.0 in CHANGELOG.md show."
    _require(_is_current("/opt/qkms/bin/python"), f"/opt/qkms has a Python before 3.14. {advice}")
else:
    advice = "Install that, and name it in qkms_python."
    _require(_is_current(sys.executable), f"This host's Python is older than 3.14, which qkms needs. {advice}")
config = offered if is_new else _parse((secrets / "node.toml").read_text(), secrets / "node.toml")
cluster = config.get("cluster", {})
addresses = {member["id"]: member["raft_address"] for member in cluster.get("members", [])}
if not is_new and offered:
    _require(is_same, f"This host's {node} is not from your folder. Correct the inventory, or move that folder.")
elif offered:
    libc, release = platform.libc_ver()
    is_too_old = libc == "glibc" and [int(part) for part in release.split(".")[:2]] < [2, 34]
    _require(not is_too_old, f"This host has glibc {release}, but a node needs 2.34, as in RHEL 9 or Debian 12.")
    local = [name for name, address in addresses.items() if _is_local(address)]  # none, behind NAT
    fits = config["node"]["id"] == node and _is_local(config["raft"]["listen"]) and (node in local or not local)
    _require(fits, f"This host lacks the address in the folder {node}. Correct its ansible_host.")
    _require(_succeeds('"$1" -c "import ensurepip"', sys.executable), "Install the package python3-venv.")
    is_free = _succeeds('[ "$(id -u qkms)" = "$1" ] || { ! id qkms && ! getent passwd "$1"; }', uid)
    _require(uid == "-" or is_free, f"The user qkms cannot get the id {uid} here. Change qkms_uid.")
    for device, _, kind in (line.split()[:3] for line in mounts):
        _require("nfs" not in kind or _succeeds("command -v mount.nfs"), "Install nfs-common or nfs-utils.")
        _require("=" not in device or _succeeds('findfs "$1"', device), f"This host has no disk {device}.")
machine = "".join(Path(path).read_text() for path in ("/etc/machine-id", "/proc/sys/kernel/random/boot_id"))
state = {"is_new": is_new, "runs": runs, "has_ledger": has_ledger, "machine": machine, "cluster": cluster}
state |= {"is_upgrading": is_upgrading, "addresses": addresses}
state["requires_qkd"] = config.get("raft", {}).get("link_keys") == "require_qkd"
print(json.dumps(state | _describe_programs(is_upgrading or (is_new and is_installing))))
