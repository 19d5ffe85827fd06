"""Frames encrypted under QKD keys: the dialing end encrypts them, the accepting end decrypts them.

The key can change between two frames. The body of an encrypted frame is the number of its key on this connection
(4 bytes, big-endian, from 1) and a record (`keys.hierarchy.node_link`) that contains complete plain frames. A key
is in use from the first frame that names it; the previous one is never used again.
"""

from qkms.errors import InvalidInput
from qkms_node.consensus.net.frames import ENCRYPTED, FrameRejected, framed
from qkms_node.keys.errors import LinkRecordRejected
from qkms_node.keys.hierarchy.node_link import LinkCipher

_NUMBER_BYTES = 4


class FrameEncryptor:
    """The sending end. Frames stay plain until there is a key."""

    def __init__(self) -> None:
        self._number = 0
        self._cipher: LinkCipher | None = None
        self.bytes = 0
        """Number of bytes encrypted under the current key."""

    @property
    def on(self) -> bool:
        """True if there is a key."""
        return self._cipher is not None

    def change(self, cipher: LinkCipher) -> None:
        """Encrypts under this key from now on."""
        self._cipher = cipher
        self._number += 1
        self.bytes = 0

    def encrypt(self, frames: bytes) -> bytes:
        """Encrypts complete frames for sending. Raises InvalidInput if the key is used up."""
        if self._cipher is None:
            return frames
        self.bytes += len(frames)
        return framed(ENCRYPTED, self._number.to_bytes(_NUMBER_BYTES, "big") + self._cipher.seal(frames))


class FrameDecryptor:
    """The receiving end."""

    def __init__(self) -> None:
        self._number = 0
        self._cipher: LinkCipher | None = None
        self._next: LinkCipher | None = None

    def expect(self, cipher: LinkCipher) -> None:
        """Sets the key that replaces the current one."""
        self._next = cipher

    def decrypt(self, body: bytes) -> bytes:
        """Returns the frames in the body of an encrypted frame. Raises FrameRejected."""
        number = int.from_bytes(body[:_NUMBER_BYTES], "big")
        if number == self._number + 1 and self._next is not None:
            self._number = number
            self._cipher = self._next
            self._next = None
        if self._cipher is None or number != self._number:
            raise FrameRejected(
                f"an encrypted frame uses key {number} of this connection, which was not agreed on"
            )
        try:
            return self._cipher.open(body[_NUMBER_BYTES:])
        except (LinkRecordRejected, InvalidInput) as error:
            raise FrameRejected(str(error)) from error
