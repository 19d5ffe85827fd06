"""Encrypts a file of any size under a key of the cluster, and decrypts it.

    python examples/encrypt_file.py encrypt documents README.md README.enc
    python examples/encrypt_file.py decrypt documents README.enc README.copy

The cluster generates and unwraps the file's data key; the file itself never leaves this machine.
"""

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms_client import Client
from qkms_client.errors import KeyExists

CHUNK = 1 << 20


def chunks(file: BinaryIO, size: int) -> Iterator[tuple[bytes, bytes]]:
    """Each chunk with its nonce, which counts and marks the last chunk: none can be reordered or dropped."""
    number = 0
    chunk = file.read(size)
    while True:
        following = file.read(size)
        yield number.to_bytes(11, "big") + (b"\0" if following else b"\1"), chunk
        if not following:
            return
        number = number + 1
        chunk = following


def encrypt(kms: Client, key: str, source: BinaryIO, target: BinaryIO) -> None:
    data_key = kms.generate_data_key(key)
    target.write(len(data_key.ciphertext).to_bytes(2, "big") + data_key.ciphertext)
    cipher = AESGCM(data_key.plaintext)
    for nonce, chunk in chunks(source, CHUNK):
        target.write(cipher.encrypt(nonce, chunk, None))


def decrypt(kms: Client, key: str, source: BinaryIO, target: BinaryIO) -> None:
    wrapped_key = source.read(int.from_bytes(source.read(2), "big"))
    cipher = AESGCM(kms.decrypt(key, wrapped_key).plaintext)
    for nonce, chunk in chunks(source, CHUNK + 16):
        target.write(cipher.decrypt(nonce, chunk, None))


def main() -> None:
    command, key, source, target = sys.argv[1:]
    partial = Path(f"{target}.partial")
    with Client.from_profile() as kms, Path(source).open("rb") as reader, partial.open("wb") as writer:
        if command == "encrypt":
            with suppress(KeyExists):
                kms.create_key(key)
        {"encrypt": encrypt, "decrypt": decrypt}[command](kms, key, reader, writer)
    partial.rename(target)


if __name__ == "__main__":
    main()
