"""Errors of the cryptographic layers. Each has a stable `code`; messages never contain a secret."""


class CryptoError(Exception):
    """Base of all errors of the cryptographic layers."""

    code = "CRYPTO_ERROR"


class InvalidInput(CryptoError, ValueError):
    """The caller passed an invalid argument, such as a wrong length, a number out of range or a duplicate."""

    code = "INVALID_INPUT"


class KemRejected(CryptoError):
    """A public key, ciphertext or private key is unusable. Ask the peer for a new one."""

    code = "KEM_REJECTED"


class SessionRejected(CryptoError):
    """The peer's part of a session is invalid. Open a new session."""

    code = "SESSION_REJECTED"


class SealedRejected(CryptoError):
    """Data encrypted to a public key cannot be decrypted: it is for another key or purpose, or was altered."""

    code = "SEALED_REJECTED"


class SharesRejected(CryptoError):
    """Recovery shares are unreadable or do not belong together. Nothing was decrypted with them."""

    code = "SHARES_REJECTED"


class PassphraseRejected(CryptoError):
    """The passphrase is wrong."""

    code = "PASSPHRASE_REJECTED"


class BackupRejected(CryptoError):
    """The file is not a backup, or was truncated, reordered or altered. Do not use any of its content."""

    code = "BACKUP_REJECTED"


class CiphertextMalformed(CryptoError):
    """The input is not a ciphertext of this format: it was truncated, or made by other software."""

    code = "CIPHERTEXT_MALFORMED"


class CiphertextRejected(CryptoError):
    """A ciphertext cannot be authenticated: it was altered, or made with another key, context or AAD."""

    code = "CIPHERTEXT_REJECTED"
