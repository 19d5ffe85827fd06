"""Results of calls, as frozen records, and the enumerations of the protocol.

Times are aware datetimes in UTC; sizes are in bytes unless the name says bits. `header` describes the state that
a response was read from, and is ignored in comparisons. `replayed` is true if the request had already taken
effect. Results that hold a secret are in `secret`, policies and audit records in `access`, backups in `roots`.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from qkms_client.types.certificates import (
        CertificateSelector,
        CertificateSource,
        KnownCertificate,
        Revocation,
        RevocationImpact,
        RevocationResult,
    )
    from qkms_client.types.cluster import (
        ConfiguredAccess,
        ConfiguredRule,
        EpochUse,
        Exposure,
        FindingPart,
        Member,
        MemberChange,
        NodeFinding,
        NodeStatus,
        RootEpoch,
        RootHop,
        RootRotation,
        SealStatus,
    )
    from qkms_client.types.crypto import Encrypted, Mac, PublicKey, Rewrapped, Signature, Verification
    from qkms_client.types.enums import (
        AlarmSeverity,
        Algorithm,
        EpochState,
        EventType,
        Grade,
        HistoryCause,
        KeyDeletion,
        KeyEncryption,
        KeyExport,
        KeyRotation,
        KeyState,
        KmipState,
        Level,
        LinkAlarmKind,
        LinkState,
        MemberRole,
        PublicKeyFormat,
        Role,
        RootPolicy,
        SessionState,
        VersionFormat,
        VersionState,
    )
    from qkms_client.types.files import FileRecipient, RewrappedFile, SealedFile
    from qkms_client.types.header import Header
    from qkms_client.types.history import BackupStatus, History
    from qkms_client.types.keys import (
        Activation,
        ImportParameters,
        Key,
        KeyEvent,
        KeyImport,
        KeyProtection,
        KeyVersion,
        KmipObject,
        PartnerSource,
        PartnerStaging,
        Rotation,
        Staging,
    )
    from qkms_client.types.links import Link, LinkAlarm, LinkKme, LinkSample
    from qkms_client.types.replacement import ReplacementAction, ReplacementStep
    from qkms_client.types.sessions import Session
    from qkms_client.types.sites import DeclaredTopology, Site, SiteLink, Topology

__all__ = [
    "Activation",
    "AlarmSeverity",
    "Algorithm",
    "BackupStatus",
    "CertificateSelector",
    "CertificateSource",
    "ConfiguredAccess",
    "ConfiguredRule",
    "DeclaredTopology",
    "Encrypted",
    "EpochState",
    "EpochUse",
    "EventType",
    "Exposure",
    "FileRecipient",
    "FindingPart",
    "Grade",
    "Header",
    "History",
    "HistoryCause",
    "ImportParameters",
    "Key",
    "KeyDeletion",
    "KeyEncryption",
    "KeyEvent",
    "KeyExport",
    "KeyImport",
    "KeyProtection",
    "KeyRotation",
    "KeyState",
    "KeyVersion",
    "KmipObject",
    "KmipState",
    "KnownCertificate",
    "Level",
    "Link",
    "LinkAlarm",
    "LinkAlarmKind",
    "LinkKme",
    "LinkSample",
    "LinkState",
    "Mac",
    "Member",
    "MemberChange",
    "MemberRole",
    "NodeFinding",
    "NodeStatus",
    "PartnerSource",
    "PartnerStaging",
    "PublicKey",
    "PublicKeyFormat",
    "ReplacementAction",
    "ReplacementStep",
    "Revocation",
    "RevocationImpact",
    "RevocationResult",
    "Rewrapped",
    "RewrappedFile",
    "Role",
    "RootEpoch",
    "RootHop",
    "RootPolicy",
    "RootRotation",
    "Rotation",
    "SealStatus",
    "SealedFile",
    "Session",
    "SessionState",
    "Signature",
    "Site",
    "SiteLink",
    "Staging",
    "Topology",
    "Verification",
    "VersionFormat",
    "VersionState",
]

_MODULES = (
    "enums",
    "header",
    "keys",
    "crypto",
    "files",
    "sessions",
    "cluster",
    "links",
    "sites",
    "certificates",
    "history",
    "replacement",
)

if not TYPE_CHECKING:  # type checkers would accept any name

    def __getattr__(name: str) -> Any:
        """Loads a name on first use, so that `qkms --help` loads only the enumerations."""
        if name in __all__:
            for module in _MODULES:
                if found := getattr(import_module(f"{__name__}.{module}"), name, None):
                    globals()[name] = found
                    return found
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
