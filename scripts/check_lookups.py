"""Refuses the standard library's file tests and searches, which take an error for absence.

Ruff can ban a function but not a method, so this script looks for their names. Its arguments are the folders to
check.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

from qkms.fs import lookup

_TYPES = ("file", "dir", "symlink", "socket", "fifo", "mount", "block_device", "char_device")
_BANNED = {
    *(f"is_{each}" for each in _TYPES),
    *("exists", "lexists", "isfile", "isdir", "islink", "F_OK", "glob", "rglob", "iglob"),
}
_ALLOWED_OWNERS = ("lookup", "operators", "dir_entry")
"""`operators.exists` is the SQL operator of SQLAlchemy, and an `os.DirEntry` raises every error but absence."""


def find_uses(source: str) -> Iterator[tuple[int, str]]:
    """Yields the line and name of each use."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(attr=name) if name in _BANNED and ast.unparse(node.value) not in _ALLOWED_OWNERS:
                yield node.lineno, name
            case ast.ImportFrom(module="os" | "os.path" | "glob"):
                yield from ((node.lineno, each.name) for each in node.names if each.name in _BANNED)
            case ast.Call(func=ast.Attribute(value=ast.Name(id="os"), attr="walk")):
                if all(each.arg != "onerror" for each in node.keywords):
                    yield node.lineno, "os.walk without onerror"


def main(folders: list[str]) -> int:
    """Prints each use, and returns the exit status."""
    status = 0
    for folder in folders:
        for path in lookup.list_tree(Path(folder), "*.py"):
            for line, name in find_uses(path.read_text(encoding="utf-8")):
                print(f"{path}:{line}: {name} hides errors; open the file, or use qkms.fs.lookup")
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
