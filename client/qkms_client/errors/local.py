"""Errors that only the client raises."""

from qkms_client.errors.base import Category, QkmsError


class ProfileInvalid(QkmsError):
    """The profile is invalid; the message names the field or file."""

    default_reason = "PROFILE_INVALID"
    advice = "correct the file, field or variable that the message names"


class SetupInvalid(QkmsError):
    """A setup file cannot be applied, and nothing was changed; the message names the file, entry and field."""

    default_reason = "SETUP_INVALID"
    advice = "correct what the message names; docs/develop/setup.md lists the fields"


class SessionNotEstablished(QkmsError):
    """The peer did not respond in time; retry with the same PendingSession to keep waiting."""

    default_reason = "SESSION_NOT_ESTABLISHED"
    category = Category.UNANSWERED
    advice = "check that the peer joins with this session id, and allow more time"


class SessionRejected(QkmsError):
    """The session is not the one requested, or the peer holds a different key. Do not use it."""

    default_reason = "SESSION_REJECTED"
    advice = "open a new session; if it happens again, someone between the two ends is altering messages"


class SessionNotAuthenticated(SessionRejected):
    """Authentication is required, and one end has not proven its identity; the message says which, and why."""

    default_reason = "SESSION_NOT_AUTHENTICATED"
    advice = "check that each end's profile has the other's CA; if so, suspect a man in the middle"


class UpgradeRequired(QkmsError):
    """The cluster runs a release that lacks this feature; nothing was changed, unless the message says so."""

    default_reason = "UPGRADE_REQUIRED"
    category = Category.CONFLICT
    advice = "upgrade every member (qkms status shows their releases); the cluster version then rises by itself"


class AnswerNotUnderstood(QkmsError):
    """The server's response violates the protocol."""

    default_reason = "ANSWER_NOT_UNDERSTOOD"
    advice = "use compatible versions of client and server"


class ClientClosed(QkmsError):
    """The client is closed."""

    default_reason = "CLIENT_CLOSED"
    advice = "create a new client"


class FileRejected(QkmsError):
    """The encrypted file is truncated, was altered, or has another format."""

    default_reason = "FILE_REJECTED"
    category = Category.INVALID
    advice = "use another copy of the file"


class ExportInvalid(QkmsError):
    """The folder is not a complete audit export."""

    default_reason = "EXPORT_INVALID"
    category = Category.INVALID
    advice = "give a complete audit log, such as the folder that `qkms audit export` wrote"


class PrivateKeyInvalid(QkmsError):
    """The private key cannot be read, or its passphrase is missing or wrong. Nothing was sent."""

    default_reason = "PRIVATE_KEY_INVALID"
    category = Category.INVALID
    advice = "give a private key in PEM or DER, and its passphrase if it is encrypted"
