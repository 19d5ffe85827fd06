"""Stores the encrypted wrapping keys that the API server has used, for the plugin's next start.

A running API server does not ask for them again, so a restarted plugin has no other way to load them before an
outage. The file holds no secret: etcd has the same ciphertexts. Each line is a key name and one in hex.
"""

from pathlib import Path

from qkms.crypto.ciphertext import ciphertext_version
from qkms.errors import CiphertextMalformed
from qkms.fs.atomic import replace_durably


def read_keys(path: Path, name: str) -> list[bytes]:
    """Returns the ciphertexts under the key `name`; none if there is no file. Raises OSError, ValueError."""
    try:
        rows = map(str.split, path.read_text().splitlines())
        found = [bytes.fromhex(digits) for key, digits in rows if key == name]
        for sealed in found:
            ciphertext_version(sealed)
    except FileNotFoundError:
        return []
    except (ValueError, CiphertextMalformed):
        raise ValueError("not a list of wrapping keys") from None
    return found


def write_keys(path: Path, name: str, ciphertexts: list[bytes]) -> None:
    """Replaces the file. Raises OSError."""
    replace_durably(path, "".join(f"{name} {sealed.hex()}\n" for sealed in ciphertexts).encode())
