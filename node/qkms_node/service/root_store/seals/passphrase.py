"""Mode `passphrase`: seals with a key that Argon2id derives from a passphrase.

    sealed = 0x02 || parameters (25) || check (32) || a node's own seal (`keys.hierarchy.local`) under that key

The Argon2 parameters are stored with the data they protect and replaced together. Changed parameters in the
configuration apply when the passphrase is set, that is with a new store. The passphrase itself is never stored.
"""

import secrets

from qkms.crypto.passphrase import CHECK_BYTES, ENCODED_BYTES, SALT_BYTES, Argon2Parameters, passphrase_keys
from qkms.errors import InvalidInput, PassphraseRejected
from qkms_node.keys.hierarchy.local import LocalSealRejected, seal_local, unseal_local
from qkms_node.keys.secret import LocalSealKey
from qkms_node.service.root_store.seals.seal import SealError, SealRejected

FORMAT = b"\x02"
_HEADER = 1 + ENCODED_BYTES + CHECK_BYTES


class PassphraseSeal:
    """Seals with a passphrase. `stored`: the data on disk; None: sets a new passphrase. Raises SealError,
    SealRejected.

    Takes the time and memory that the Argon2 parameters specify. `earlier`: data that a lost store has sealed. A
    new store takes its salt, so that the same passphrase opens it again.
    """

    def __init__(
        self,
        passphrase: bytes,
        stored: bytes | None,
        cluster_id: str,
        node_id: str,
        *,
        memory_kib: int,
        passes: int,
        lanes: int,
        earlier: bytes = b"",
    ) -> None:
        self._cluster_id = cluster_id
        self._node_id = node_id
        try:
            if stored is None:
                parameters = Argon2Parameters(_choose_salt(earlier), memory_kib, passes, lanes)
                keys = passphrase_keys(passphrase, parameters)
            else:
                parameters, check = read_header(stored)
                keys = passphrase_keys(passphrase, parameters)
                keys.verify(check)
        except PassphraseRejected as error:
            raise SealRejected(str(error)) from error
        except InvalidInput as error:
            raise SealError(str(error)) from error
        self._header = FORMAT + parameters.encode() + keys.check
        self._key = LocalSealKey(keys.key)

    def seal(self, payload: bytes) -> bytes:
        """See Seal.seal."""
        nonce = secrets.token_bytes(24)
        return self._header + seal_local(
            self._key, payload, cluster_id=self._cluster_id, node_id=self._node_id, nonce=nonce
        )

    def open(self, data: bytes) -> bytes:
        """See Seal.open."""
        try:
            return unseal_local(self._key, data[_HEADER:], cluster_id=self._cluster_id, node_id=self._node_id)
        except LocalSealRejected as error:
            raise SealRejected(f"the passphrase is correct, but the store cannot be opened: {error}") from error

    def wipe(self) -> None:
        """See Seal.wipe."""
        self._key.wipe()


def _choose_salt(earlier: bytes) -> bytes:
    try:
        return read_header(earlier)[0].salt
    except SealError, InvalidInput:
        return secrets.token_bytes(SALT_BYTES)


def read_header(stored: bytes) -> tuple[Argon2Parameters, bytes]:
    """Parameters and check value of a sealed store. Raises SealError; InvalidInput for parameters out of range."""
    if stored[:1] != FORMAT or len(stored) < _HEADER:
        raise SealError("the root store was not sealed in mode passphrase; restore the previous [seal] mode")
    return Argon2Parameters.decode(stored[1 : 1 + ENCODED_BYTES]), stored[1 + ENCODED_BYTES : _HEADER]
