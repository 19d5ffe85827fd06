"""What the header of an encrypted file says, and the result of rewrapping it."""

from qkms_client.types.frozen import frozen


@frozen
class FileRecipient:
    """A key version that opens a file. `version` is 0 if the stanza is damaged."""

    key: str
    version: int


@frozen
class SealedFile:
    """The recipients that a file names. They are not verified, and may belong to another cluster.

    `others`: the types of its other stanzas, such as `X25519`.
    """

    recipients: tuple[FileRecipient, ...]
    others: tuple[str, ...]
    armored: bool


@frozen
class RewrappedFile:
    """A file under `version`, the primary version of `key`. `source_version`: the version before.

    `changed`: false if the file was already under it. `kept`: why further stanzas with the key's name stay as they
    were; usually they belong to another cluster. `other_links`: hard links that still have the old header.
    """

    key: str
    version: int
    source_version: int
    changed: bool
    kept: tuple[str, ...] = ()
    other_links: int = 0
