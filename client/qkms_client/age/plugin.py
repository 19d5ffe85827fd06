"""`age-plugin-qkms`: lets `age` encrypt to keys of the cluster, and decrypt with them (C2SP age-plugin).

    age -r "$(age-plugin-qkms backups)" -o dump.sql.age dump.sql
    age -d -j qkms dump.sql.age > dump.sql

`age` starts the program and exchanges stanzas with it on standard input and output. The profile is that of `qkms`:
$QKMS_PROFILE, or the default file.
"""

import os
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from qkms_client.age import bech32
from qkms_client.age.files import AAD, STANZA
from qkms_client.age.stanzas import Stanza, read_stanza
from qkms_client.errors import QkmsError
from qkms_client.profile import VARIABLE
from qkms_client.sync.client import Client
from qkms_client.types.names import key_name

PREFIX = f"age1{STANZA}"
USAGE = """age-plugin-qkms KEY prints the recipient with which `age -r` encrypts to a key of the cluster:

  age -r "$(age-plugin-qkms backups)" -o dump.sql.age dump.sql
  age -d -j qkms dump.sql.age > dump.sql
"""


def recipient(key: str) -> str:
    """The text that names a key of the cluster to `age`."""
    return bech32.encode(PREFIX, key_name(key).encode())


def key_of(text: str) -> str:
    """The inverse of `recipient`. Raises ValueError."""
    prefix, data = bech32.decode(text)
    if prefix != PREFIX:
        raise ValueError(f"it is for another plugin: {prefix}")
    return data.decode()


class Connection:
    """Stanzas to and from `age`."""

    def __init__(self, source: BinaryIO, target: BinaryIO) -> None:
        self._source = source
        self._target = target

    def read_phase(self) -> Iterator[Stanza]:
        """Yields the stanzas up to `done`."""
        while (stanza := self._next()).args[0] != "done":
            yield stanza

    def send(self, *args: str, body: bytes = b"") -> None:
        """Sends a stanza, and waits for the response unless it is the last."""
        self._target.write(Stanza(args, body).encoded())
        self._target.flush()
        if args[0] != "done":
            self._next()

    def _next(self) -> Stanza:
        return read_stanza(self._line(), self._line)

    def _line(self) -> bytes:
        line = self._source.readline()
        if not line:
            raise EOFError("age closed the connection")
        return line.rstrip(b"\n")


def wrap(client: Client, connection: Connection) -> None:
    """recipient-v1: encrypts each file key to each recipient."""
    names, file_keys = [], []
    for stanza in connection.read_phase():
        if stanza.args[0] == "add-recipient":
            names.append(stanza.args[1])
        elif stanza.args[0] == "wrap-file-key":
            file_keys.append(stanza.body)
    for number, name in enumerate(names):
        for file, file_key in enumerate(file_keys):
            try:
                key = key_of(name)
                encrypted = client.encrypt(key, file_key, aad=AAD)
            except (QkmsError, ValueError) as error:
                connection.send("error", "recipient", str(number), body=str(error).encode())
                break
            connection.send("recipient-stanza", str(file), STANZA, key, body=encrypted.ciphertext)
    connection.send("done")


def unwrap(client: Client, connection: Connection) -> None:
    """identity-v1: decrypts the file key of each file that has a stanza of ours."""
    stanzas = [stanza for stanza in connection.read_phase() if stanza.args[0] == "recipient-stanza"]
    numbers: Counter[str] = Counter()
    decrypted: set[str] = set()
    for stanza in stanzas:
        _, file, kind, *rest = stanza.args
        number, numbers[file] = numbers[file], numbers[file] + 1
        if kind != STANZA or len(rest) != 1 or file in decrypted:
            continue
        try:
            file_key = client.decrypt(rest[0], stanza.body, aad=AAD).plaintext
        except QkmsError as error:
            connection.send("error", "stanza", file, str(number), body=str(error).encode())
            continue
        decrypted.add(file)
        connection.send("file-key", file, body=file_key)
    connection.send("done")


def refuse(connection: Connection, reason: str) -> None:
    """Responds to either state machine with an error, which `age` shows."""
    for _ in connection.read_phase():
        pass
    connection.send("error", "internal", body=reason.encode())
    connection.send("done")


def find_profile() -> Path | None:
    """The profile, if its path in $QKMS_PROFILE is relative: `age` runs plugins in another folder than its own."""
    named = os.environ.get(VARIABLE, "")
    if not named or Path(named).expanduser().is_absolute():
        return None
    try:
        return Path(f"/proc/{os.getppid()}/cwd").readlink() / named
    except OSError:
        return None  # without /proc, the message says which file is missing


def main() -> int:
    """Runs the state machine that `age` asks for, or prints a recipient."""
    [*arguments] = sys.argv[1:]
    machines = {"--age-plugin=recipient-v1": wrap, "--age-plugin=identity-v1": unwrap}
    if len(arguments) != 1 or arguments[0] in ("-h", "--help"):
        print(USAGE, end="", file=sys.stdout if arguments in (["-h"], ["--help"]) else sys.stderr)
        return 0 if len(arguments) == 1 else 2
    machine = machines.get(arguments[0])
    if machine is None:
        print(recipient(arguments[0]))
        return 0
    connection = Connection(sys.stdin.buffer, sys.stdout.buffer)
    try:
        try:
            client = Client.from_profile(find_profile())
        except QkmsError as error:
            refuse(connection, str(error))
            return 1
        with client:
            machine(client, connection)
    except (QkmsError, EOFError) as error:
        print(f"age-plugin-qkms: {error}", file=sys.stderr)
        return 1
    return 0
