"""Signs the files of a release; anyone can verify them without the cluster.

    python examples/sign_release.py releases dist/*
    sha256sum --check SHA256SUMS
    openssl pkeyutl -verify -pubin -inkey release-key.pem -rawin -in SHA256SUMS -sigfile SHA256SUMS.sig

Writes SHA256SUMS, its signature and the public key into the current folder. Publish the key elsewhere as well: a
copy beside the files proves nothing.
"""

import hashlib
import sys
from contextlib import suppress
from pathlib import Path

from qkms_client import Algorithm, Client
from qkms_client.errors import KeyExists


def checksums(files: list[Path]) -> str:
    """As `sha256sum` writes them."""
    lines = []
    for path in files:
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path}\n")
    return "".join(lines)


def main() -> None:
    key = sys.argv[1]
    files = [Path(name) for name in sys.argv[2:]]
    sums = checksums(files)
    with Client.from_profile() as kms:
        with suppress(KeyExists):
            kms.create_key(key, algorithm=Algorithm.ED25519)
        signature = kms.sign(key, sums.encode())
        public = kms.get_public_key(key, version=signature.version)
    Path("SHA256SUMS").write_text(sums)
    Path("SHA256SUMS.sig").write_bytes(signature.signature)
    Path("release-key.pem").write_text(public.pem())
    print(f"signed {len(files)} files with version {signature.version} of {key}")


if __name__ == "__main__":
    main()
