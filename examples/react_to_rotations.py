"""Re-encrypts stored data whenever a key is rotated.

    python examples/react_to_rotations.py documents store/
    qkms keys rotate documents          # in another terminal

Each file in the folder holds one ciphertext. At the start, the program catches up with rotations it missed.
"""

import sys
from pathlib import Path

from qkms_client import Client, EventType


def rewrap(kms: Client, key: str, folder: Path) -> int:
    """Brings every ciphertext under the primary version; the plaintext never leaves the cluster."""
    changed = 0
    for path in sorted(folder.glob("[!.]*")):
        old = path.read_bytes()
        new = kms.rewrap(key, old).ciphertext
        if new != old:
            replace(path, new)
            changed += 1
    return changed


def replace(path: Path, content: bytes) -> None:
    """Replaces a file atomically."""
    partial = path.with_name(f".{path.name}.new")
    partial.write_bytes(content)
    partial.rename(path)


def main() -> None:
    key = sys.argv[1]
    folder = Path(sys.argv[2])
    with (
        Client.from_profile() as kms,
        kms.watch_keys(key, give_up_after=None) as events,
    ):  # open before it catches up
        print(f"{rewrap(kms, key, folder)} files brought up to date; watching {key}", flush=True)
        for event in events:
            if event.type is EventType.KEY_ROTATED:
                print(f"version {event.version}: {rewrap(kms, key, folder)} files re-encrypted", flush=True)


if __name__ == "__main__":
    main()
