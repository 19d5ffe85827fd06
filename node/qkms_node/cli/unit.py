"""Gives a command under `sudo` what systemd gives the installed node: its credentials, its group and its user."""

import os
import pwd
import subprocess
from contextlib import suppress
from pathlib import Path

from qkms.fs import lookup
from qkms_node.config import layout
from qkms_node.config.disk_secrets import CREDENTIALS

_PROGRAMS = "/usr/sbin:/usr/bin:/sbin:/bin"


def read_setting(unit: str, name: str) -> list[str]:
    """Returns the values of a repeatable setting, from the installed unit and its drop-ins. Raises OSError."""
    template = layout.UNITS / "qkms-node@.service"
    drop_ins = {}
    for folder in (f"{template.name}.d", f"{unit}.d"):
        drop_ins.update({path.name: path for path in lookup.list_folder(layout.UNITS / folder, "*.conf")})
    values: list[str] = []
    for path in (template, *(drop_ins[each] for each in sorted(drop_ins))):
        for line in (lookup.read_optional(path) or b"").decode(errors="replace").splitlines():
            key, _, value = map(str.strip, line.partition("="))
            if key == name:
                values = [*values, value] if value else []  # an empty value resets the list
    return values


def lacks_credentials(secrets: Path, unit: str) -> bool:
    """Whether a secret is a credential that this process cannot see, as while the unit is stopped."""
    targets = (path.readlink() for path in lookup.list_folder(secrets) if lookup.is_symlink(path))
    return any(target.parent == CREDENTIALS / unit and not lookup.is_visible(target) for target in targets)


def load_credentials(unit: str, owner: int) -> None:
    """Decrypts the unit's credentials to their usual place. Needs root. Raises OSError.

    They are in memory, in a mount namespace of this process. So no other process sees them, they vanish with this
    one, and systemd can start the unit meanwhile.
    """
    try:
        os.unshare(os.CLONE_NEWNS)  # type: ignore[attr-defined, unused-ignore]  # only Linux has systemd
    except OSError as error:
        raise OSError(f"cannot create a mount namespace: {error.strerror}") from None
    _call("mount", "--make-rslave", "/")
    _call("mount", "--types", "ramfs", "--options", "mode=755,X-mount.mkdir", "ramfs", str(CREDENTIALS))
    folder = CREDENTIALS / unit
    folder.mkdir(mode=0o500)
    for value in read_setting(unit, "LoadCredentialEncrypted"):
        name, _, encrypted = value.partition(":")
        _call("systemd-creds", "decrypt", f"--name={name}", encrypted, str(folder / name))
        (folder / name).chmod(0o400)
        os.chown(folder / name, owner, -1)
    os.chown(folder, owner, -1)


def join_group(secrets: Path) -> None:
    """Adds root to the group that may read the secrets. Otherwise their mode 0440 would count as too open."""
    group = secrets.stat().st_gid
    if group != os.getegid():
        with suppress(PermissionError):  # root without CAP_SETGID, as in a container
            os.setgroups([*os.getgroups(), group])


def become_owner(home: Path) -> None:
    """Lets a process of root continue as the owner of the node's home, for good. Raises OSError."""
    owner = home.stat().st_uid
    if os.geteuid() == 0 and owner != 0:
        with suppress(KeyError):  # a disk from another machine, which systemd gives to the user at the next start
            user = pwd.getpwuid(owner)
            os.initgroups(user.pw_name, user.pw_gid)
            os.setgid(user.pw_gid)
            os.setuid(owner)


def _call(*words: str) -> None:
    done = subprocess.run(
        words, env={"PATH": _PROGRAMS}, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise OSError(f"{' '.join(words)}: {done.stderr.strip()}")
