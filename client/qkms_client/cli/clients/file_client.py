"""The client of `encrypt-file` and `decrypt-file`. For most files, its start costs more than the cipher."""

from qkms_client.cli.clients.crypto_client import CryptoClient
from qkms_client.sync.files import FileCalls
from qkms_client.types.arguments import checked_calls


@checked_calls
class FileClient(CryptoClient, FileCalls):
    """A part of `Client`: `CryptoClient` with the calls for files."""
