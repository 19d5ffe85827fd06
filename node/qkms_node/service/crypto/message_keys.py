"""Keys for single messages, for protocols that prescribe another ciphertext format than CryptoService has."""

from collections.abc import Mapping

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms_node.keys.algorithms import SEALING
from qkms_node.keys.scheme import Scheme
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.keys.versions import Usable


class MessageKeys(KeyUseCases):
    """Derives a key from a key version, a context and a salt. The key must not leave this process."""

    def to_encrypt(
        self, principal: str, key_id: str, context: Mapping[str, str], salt: bytes
    ) -> tuple[bytes, VersionRecord]:
        """The key for a new message, under the primary version. Raises QkmsError."""
        selection, _ = self._admit(principal, "crypto.encrypt", key_id, 0, None, context)
        used = self._versions.to_protect(selection, SEALING, "encrypt")
        require_context(used, context)
        return _message_key(used, context, salt), used.version

    def to_decrypt(
        self, principal: str, key_id: str, number: int, context: Mapping[str, str], salt: bytes
    ) -> bytes:
        """The key of a message under version `number`. Raises QkmsError."""
        selection, _ = self._admit(principal, "crypto.decrypt", key_id, number, None, context)
        return _message_key(self._versions.to_process(selection, SEALING, "decrypt"), context, salt)


def _message_key(used: Usable[Scheme], context: Mapping[str, str], salt: bytes) -> bytes:
    return expand(used.derived.encryption_key(context), labels.lp(labels.MESSAGE_KEY, salt), 32)
