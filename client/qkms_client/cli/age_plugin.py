"""`age-plugin-qkms`: lets `age` encrypt to keys of the cluster, and decrypt with them (C2SP age-plugin).

    age -r "$(age-plugin-qkms backups)" -o dump.sql.age dump.sql
    age -d -j qkms dump.sql.age > dump.sql

`age` starts the program and exchanges stanzas with it on standard input and output. The profile is that of `qkms`:
$QKMS_PROFILE, the variables of a login, or the default file.
"""

import os
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from typing import BinaryIO

from qkms_client.age import bech32
from qkms_client.age.header import MAX_HEADER_BYTES
from qkms_client.age.recipients import AAD, STANZA, Attempts, Recipient, build_stanza, find_recipients
from qkms_client.age.stanzas import Stanza, read_stanza
from qkms_client.errors import QkmsError
from qkms_client.profile import VARIABLE
from qkms_client.profile.variables import LOGIN
from qkms_client.sync.client import Client
from qkms_client.types import Grade
from qkms_client.types.names import key_name

PREFIX = f"age1{STANZA}"
LABEL = "postquantum"
"""age mixes a recipient that sends this label only with others that do, and never says which others there are. So
the recipient itself asks for the label, after the key's name and a space."""
OPTION = "--post-quantum"
IDENTITY = bech32.encode(f"age-plugin-{STANZA}-", b"").upper()
USAGE = f"""Usage: age-plugin-qkms [{OPTION}] KEY
       age-plugin-qkms --identity

Prints the recipient with which `age -r` encrypts to a key of the cluster:

  age -r "$(age-plugin-qkms backups)" -o dump.sql.age dump.sql
  age -d -j qkms dump.sql.age > dump.sql

age does not mix post-quantum recipients (age1pq1...) with classic ones (age1..., SSH keys). With {OPTION}
the recipient counts as post-quantum, and without it as classic. The encryption is the same.

--identity prints the identity line for programs without -j, such as sops. It is no secret: it only names this
plugin, which decrypts with your profile.
"""
_POST_QUANTUM_GRADES = (Grade.PQC, Grade.QKD, Grade.QKD_PQC)

Connect = Callable[[], Client]


def recipient(key: str, *, post_quantum: bool = False) -> str:
    """The text that names a key of the cluster to `age`."""
    return bech32.encode(PREFIX, (f"{key_name(key)} {LABEL}" if post_quantum else key_name(key)).encode())


def parse_recipient(text: str) -> tuple[str, bool]:
    """The inverse of `recipient`. Raises ValueError."""
    prefix, data = bech32.decode(text)
    if prefix != PREFIX:
        raise ValueError(f"it is for another plugin: {prefix}")
    key = data.decode().removesuffix(f" {LABEL}")
    return key, key != data.decode()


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
        line = self._source.readline(MAX_HEADER_BYTES)
        if len(line) == MAX_HEADER_BYTES:
            raise EOFError("age sent a line that is longer than any header")
        if not line:
            raise EOFError("age closed the connection")
        return line.rstrip(b"\n")


def wrap(connect: Connect, connection: Connection) -> None:
    """recipient-v1: encrypts each file key to each recipient. After an error, it sends no stanza."""
    commands = _read_commands(connection)
    if commands["add-identity"]:
        advice = b"an identity names no key; use -r with the output of: age-plugin-qkms KEY"
        connection.send("error", "identity", "0", body=advice)
        return
    wrapped: list[tuple[int, Stanza]] = []
    labelled: set[bool] = set()
    for number, added in enumerate(commands["add-recipient"]):
        try:
            key, post_quantum = parse_recipient(" ".join(added.args))
            labelled.add(post_quantum)
            if len(labelled) > 1 and commands["extension-labels"]:
                raise ValueError(f"create all recipients of a file with {OPTION}, or none")
            for file, command in enumerate(commands["wrap-file-key"]):
                wrapped.append((file, _wrap_file_key(connect(), key, command.body, post_quantum)))
        except (QkmsError, ValueError) as error:
            connection.send("error", "recipient", str(number), body=str(error).encode())
            return
    if True in labelled and commands["extension-labels"]:
        connection.send("labels", LABEL)
    for file, stanza in wrapped:
        connection.send("recipient-stanza", str(file), *stanza.args, body=stanza.body)


def _wrap_file_key(client: Client, key: str, file_key: bytes, post_quantum: bool) -> Stanza:
    """Encrypts a file key, and returns its stanza. With `post_quantum`, raises ValueError for an unfit grade.

    Only symmetric keys accept AAD, and none of them is shorter than the file key. So the grade of the key alone
    decides whether the stanza is post-quantum.
    """
    encrypted = client.encrypt(key, file_key, aad=AAD)
    if post_quantum and encrypted.grade not in _POST_QUANTUM_GRADES:
        raise ValueError(
            f"version {encrypted.version} of {key} has the grade {encrypted.grade}, so it is not known to be "
            f"post-quantum; rotate the key, or create the recipient without {OPTION}"
        )
    return build_stanza(key, encrypted.ciphertext)


def unwrap(connect: Connect, connection: Connection) -> None:
    """identity-v1: decrypts the file key of each file with any stanza of ours.

    age gives up at the first error, so one is sent only after all stanzas of the file have failed.
    """
    files: defaultdict[str, list[Stanza]] = defaultdict(list)
    for command in _read_commands(connection)["recipient-stanza"]:
        if command.args:
            files[command.args[0]].append(Stanza(command.args[1:], command.body))
    for file, stanzas in files.items():
        if recipients := find_recipients(stanzas):
            try:
                file_key = _unwrap_file_key(connect(), recipients)
            except QkmsError as error:
                connection.send("error", "stanza", file, str(recipients[0].index), body=str(error).encode())
            else:
                connection.send("file-key", file, body=file_key)


def _unwrap_file_key(client: Client, recipients: list[Recipient]) -> bytes:
    attempts = Attempts(recipients, client.profile.timeout_s)
    for each, seconds in attempts:
        try:
            return client.decrypt(each.key, each.ciphertext, aad=AAD, timeout=seconds).plaintext
        except QkmsError as error:
            attempts.record(each, error)
    raise attempts.build_error()


def _read_commands(connection: Connection) -> defaultdict[str, list[Stanza]]:
    """The stanzas of the first phase by their command, which is taken off their arguments."""
    commands: defaultdict[str, list[Stanza]] = defaultdict(list)
    for stanza in connection.read_phase():
        commands[stanza.args[0]].append(Stanza(stanza.args[1:], stanza.body))
    return commands


def find_profile() -> Path | None:
    """The profile, if its path in $QKMS_PROFILE is relative: `age` runs plugins in another folder than its own."""
    named = os.environ.get(VARIABLE, "")
    if not named and os.environ.get(LOGIN):
        with suppress(OSError):  # for relative paths in the variables of a login
            os.chdir(f"/proc/{os.getppid()}/cwd")
    if not named or Path(named).expanduser().is_absolute():
        return None
    try:
        return Path(f"/proc/{os.getppid()}/cwd").readlink() / named
    except OSError:
        return None  # without /proc, the message says which file is missing


def main() -> int:
    """Runs the state machine that `age` asks for, or prints a recipient or the identity."""
    arguments = sys.argv[1:]
    machines = {"--age-plugin=recipient-v1": wrap, "--age-plugin=identity-v1": unwrap}
    if len(arguments) == 1 and arguments[0] in machines:
        return _serve(machines[arguments[0]])
    if arguments in (["-h"], ["--help"]):
        print(USAGE, end="")
        return 0
    if arguments == ["--identity"]:
        print(IDENTITY)
        return 0
    keys = [argument for argument in arguments if argument != OPTION]
    if len(keys) != 1 or keys[0].startswith("-"):
        print(USAGE, end="", file=sys.stderr)
        return 2
    print(recipient(keys[0], post_quantum=OPTION in arguments))
    return 0


def _serve(machine: Callable[[Connect, Connection], None]) -> int:
    """Runs a state machine of the plugin protocol, and returns the exit code.

    The profile is loaded only on first use, so that a file without a stanza of ours is left to age's other
    identities.
    """
    connection = Connection(sys.stdin.buffer, sys.stdout.buffer)
    try:
        with ExitStack() as stack:
            machine(cache(lambda: stack.enter_context(Client.from_profile(find_profile()))), connection)
            connection.send("done")
    except (QkmsError, EOFError, BrokenPipeError) as error:
        print(f"age-plugin-qkms: {error}", file=sys.stderr)
        return 1
    return 0
