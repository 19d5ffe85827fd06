"""Keeps calling a cluster while a test changes its certificates."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from qkms_client import Client, load_profile
from qkms_client import errors as e


@contextmanager
def traffic(path: Path, key: str) -> Iterator[list[str]]:
    """Encrypts and decrypts during the block, each time also with a new connection; yields the failures."""
    failed: list[str] = []
    stopped = threading.Event()
    profile = load_profile(path.absolute())

    def work() -> None:
        with Client(profile) as lasting:
            while not stopped.wait(0.2):
                try:
                    sealed = lasting.encrypt(key, b"attack at dawn").ciphertext
                    with Client(profile) as fresh:
                        assert fresh.decrypt(key, sealed).plaintext == b"attack at dawn"
                except e.QkmsError as error:
                    failed.append(str(error))

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield failed
    finally:
        stopped.set()
        thread.join()
