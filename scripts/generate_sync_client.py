"""Generates the blocking client (client/qkms_client/sync) from the asyncio one (client/qkms_client/aio).

Both have the same calls; only how they wait differs, which `runner.py`, `stream.py` and `flights.py` hold.
`--check` exits 1 when a committed file differs from what would be generated, naming the files.
"""

import re
import subprocess
import sys
from pathlib import Path

import click

CLIENT = Path(__file__).resolve().parent.parent / "client" / "qkms_client"
GENERATED = (
    *("access", "audit", "batch", "cluster", "crypto", "files", "keys", "leasing", "lifecycle"),
    *("approvals", "members", "roots", "sessions", "signing", "sites", "issuers", "tenants", "tokens", "watch"),
    *("certificates", "logins", "restore", "usage", "many_keys", "setup"),
)
REPLACED = (
    ("qkms_client.aio.", "qkms_client.sync."),
    ("async def ", "def "),
    ("async for ", "for "),
    ("async with ", "with "),
    ("await ", ""),
    ("Awaitable[T]", "T"),
    ("Coroutine[Any, Any, KeyResult]", "KeyResult"),
    ("anext(", "next("),
    ("aclosing", "closing"),
    ("StopAsyncIteration", "StopIteration"),
    ("__aenter__", "__enter__"),
    ("__aexit__", "__exit__"),
    ("__aiter__", "__iter__"),
    ("__anext__", "__next__"),
    ("another task", "another thread"),
    ("an async iterator", "an iterator"),
)


def blocking(name: str) -> str:
    """The blocking client's module of this name."""
    text = (CLIENT / "aio" / f"{name}.py").read_text()
    for old, new in REPLACED:
        text = text.replace(old, new)
    text = re.sub(r"\bAsync(?=[A-Z])", "", text)
    heading, quotes, rest = text.partition('"""\n')
    text = f"{heading}{quotes}\n# Generated from aio/{name}.py by `make sync-client`: edit that file.{rest}"
    for command in (["check", "--fix", "--unsafe-fixes", "--exit-zero", "--quiet"], ["format", "--quiet"]):
        target = str(CLIENT / "sync" / f"{name}.py")
        ruff = [sys.executable, "-m", "ruff", *command, "--stdin-filename", target, "-"]
        text = subprocess.run(ruff, input=text, capture_output=True, text=True, check=True).stdout
    return text


@click.command(help=__doc__)
@click.option("--check", is_flag=True, help="Write nothing; exit with status 1 if a module is stale.")
def main(check: bool) -> None:
    stale = []
    for name in GENERATED:
        path = CLIENT / "sync" / f"{name}.py"
        text = blocking(name)
        if not check:
            path.write_text(text)
        elif not path.exists() or path.read_text() != text:
            stale.append(path.name)
    if stale:
        sys.exit(f"stale in client/qkms_client/sync: {', '.join(stale)}; run `make sync-client`")
    print(f"{len(GENERATED)} modules of the blocking client are {'fresh' if check else 'generated'}")


if __name__ == "__main__":
    main()
