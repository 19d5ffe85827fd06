"""Creates folders for secrets. Each ignores itself in git, also after it was moved or copied into a repository."""

from pathlib import Path

from qkms import system
from qkms.fs import lookup
from qkms.fs.atomic import write_durably

GITIGNORE = ".gitignore"


def create_secret_folder(folder: Path, *, exist_ok: bool = False) -> None:
    """Creates a folder that only its owner can open, and any missing parents. Raises OSError.

    An existing folder stays as it is, because it may be the user's own, such as the top of a repository.
    """
    try:
        system.create_folder(folder)
    except FileExistsError:
        if not (exist_ok and lookup.is_dir(folder)):
            raise
    else:
        hide_from_git(folder)


def hide_from_git(folder: Path) -> None:
    """Makes git ignore everything in a folder that qkms has just created. Raises OSError."""
    write_durably(folder / GITIGNORE, b"# qkms keeps secrets in this folder.\n*\n")


def hide_files_from_git(folder: Path, *patterns: str) -> None:
    """Makes git ignore these files in the user's own folder, if that is in a repository. Raises OSError."""
    folder = folder.resolve()
    if not any(lookup.exists(each / ".git") for each in (folder, *folder.parents)):
        return
    lines = "".join(f"\n/{pattern}" for pattern in patterns).encode() + b"\n"
    with (folder / GITIGNORE).open("a+b") as file:
        file.seek(0)
        if lines not in file.read():
            file.write(lines)
