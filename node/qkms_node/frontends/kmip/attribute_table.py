"""The attributes that objects have: their types, and who sets them. Pure."""

from dataclasses import dataclass
from enum import Enum, auto

from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip.fields import declare
from qkms_node.frontends.kmip.names import Tag, Version
from qkms_node.frontends.kmip.ttlv import Type


class Setter(Enum):
    """Who gives an attribute its value."""

    SERVER = auto()
    CREATOR = auto()
    """The request that creates the object sets the value, which is fixed afterwards."""
    CLIENT = auto()
    METADATA = auto()
    """The client sets the value, which has no effect on the key."""


@dataclass(frozen=True)
class Definition:
    """`since`: the first version of KMIP with the attribute. `many`: it can have several instances."""

    kind: Type
    setter: Setter
    since: Version = (1, 0)
    many: bool = False


DEFINITIONS: dict[int, Definition] = {
    Tag.UNIQUE_IDENTIFIER: Definition(Type.TEXT, Setter.SERVER),
    Tag.OBJECT_TYPE: Definition(Type.ENUMERATION, Setter.CREATOR),
    Tag.CRYPTOGRAPHIC_ALGORITHM: Definition(Type.ENUMERATION, Setter.CREATOR),
    Tag.CRYPTOGRAPHIC_LENGTH: Definition(Type.INTEGER, Setter.CREATOR),
    Tag.KEY_FORMAT_TYPE: Definition(Type.ENUMERATION, Setter.CREATOR, (2, 0)),
    Tag.CRYPTOGRAPHIC_USAGE_MASK: Definition(Type.INTEGER, Setter.CREATOR),
    Tag.USAGE_LIMITS: Definition(Type.STRUCTURE, Setter.CREATOR),
    Tag.FRESH: Definition(Type.BOOLEAN, Setter.CREATOR, (1, 1)),
    Tag.NAME: Definition(Type.STRUCTURE, Setter.CLIENT, many=True),
    Tag.ACTIVATION_DATE: Definition(Type.TIME, Setter.CLIENT),
    Tag.PROCESS_START_DATE: Definition(Type.TIME, Setter.CLIENT),
    Tag.PROTECT_STOP_DATE: Definition(Type.TIME, Setter.CLIENT),
    Tag.DEACTIVATION_DATE: Definition(Type.TIME, Setter.CLIENT),
    Tag.SENSITIVE: Definition(Type.BOOLEAN, Setter.CLIENT, (1, 4)),
    Tag.EXTRACTABLE: Definition(Type.BOOLEAN, Setter.CLIENT, (1, 4)),
    Tag.STATE: Definition(Type.ENUMERATION, Setter.SERVER),
    Tag.ALWAYS_SENSITIVE: Definition(Type.BOOLEAN, Setter.SERVER, (1, 4)),
    Tag.NEVER_EXTRACTABLE: Definition(Type.BOOLEAN, Setter.SERVER, (1, 4)),
    Tag.INITIAL_DATE: Definition(Type.TIME, Setter.SERVER),
    Tag.LAST_CHANGE_DATE: Definition(Type.TIME, Setter.SERVER),
    Tag.COMPROMISE_DATE: Definition(Type.TIME, Setter.SERVER),
    Tag.COMPROMISE_OCCURRENCE_DATE: Definition(Type.TIME, Setter.SERVER),
    Tag.DESTROY_DATE: Definition(Type.TIME, Setter.SERVER),
    Tag.REVOCATION_REASON: Definition(Type.STRUCTURE, Setter.SERVER),
    Tag.LEASE_TIME: Definition(Type.INTERVAL, Setter.SERVER),
    Tag.DIGEST: Definition(Type.STRUCTURE, Setter.SERVER),
    Tag.RANDOM_NUMBER_GENERATOR: Definition(Type.STRUCTURE, Setter.SERVER, (1, 3)),
    Tag.KEY_VALUE_PRESENT: Definition(Type.BOOLEAN, Setter.SERVER, (1, 2)),
    Tag.OBJECT_GROUP: Definition(Type.TEXT, Setter.METADATA, many=True),
    Tag.ALTERNATIVE_NAME: Definition(Type.STRUCTURE, Setter.METADATA, (1, 2), many=True),
    Tag.APPLICATION_SPECIFIC_INFORMATION: Definition(Type.STRUCTURE, Setter.METADATA, many=True),
    Tag.CRYPTOGRAPHIC_PARAMETERS: Definition(Type.STRUCTURE, Setter.METADATA, many=True),
    Tag.KEY_VALUE_LOCATION: Definition(Type.STRUCTURE, Setter.METADATA, (1, 2), many=True),
    Tag.LINK: Definition(Type.STRUCTURE, Setter.METADATA, many=True),
    Tag.COMMENT: Definition(Type.TEXT, Setter.METADATA, (1, 4)),
    Tag.CONTACT_INFORMATION: Definition(Type.TEXT, Setter.METADATA),
    Tag.DESCRIPTION: Definition(Type.TEXT, Setter.METADATA, (1, 4)),
    Tag.NIST_KEY_TYPE: Definition(Type.ENUMERATION, Setter.METADATA, (2, 0), many=True),
    Tag.OPERATION_POLICY_NAME: Definition(Type.TEXT, Setter.METADATA),
    Tag.ORIGINAL_CREATION_DATE: Definition(Type.TIME, Setter.METADATA, (1, 2)),
    Tag.CUSTOM_ATTRIBUTE: Definition(Type.STRUCTURE, Setter.METADATA, many=True),
}

_DERIVED = (
    *(Tag.UNIQUE_IDENTIFIER, Tag.SHORT_UNIQUE_IDENTIFIER, Tag.INITIAL_DATE, Tag.LAST_CHANGE_DATE, Tag.LEASE_TIME),
    *(Tag.DIGEST, Tag.RANDOM_NUMBER_GENERATOR, Tag.KEY_VALUE_PRESENT),
)
_OF_OTHER_OBJECTS = (
    *(Tag.CERTIFICATE_TYPE, Tag.CERTIFICATE_LENGTH, Tag.DIGITAL_SIGNATURE_ALGORITHM),
    *(Tag.CRYPTOGRAPHIC_DOMAIN_PARAMETERS, Tag.PKCS12_FRIENDLY_NAME),
    *(Tag.CERTIFICATE_IDENTIFIER, Tag.CERTIFICATE_ISSUER, Tag.CERTIFICATE_SUBJECT),
    *(Tag.X_509_CERTIFICATE_IDENTIFIER, Tag.X_509_CERTIFICATE_ISSUER, Tag.X_509_CERTIFICATE_SUBJECT),
)
_OF_CERTIFICATE_NAMES = range(Tag.CERTIFICATE_SUBJECT_CN, Tag.CERTIFICATE_ISSUER_DN_QUALIFIER + 1)
SKIPPED = frozenset({*_DERIVED, *_OF_OTHER_OBJECTS, *_OF_CERTIFICATE_NAMES})
"""Attributes that cannot change a new object. Clients send them when they copy an object of another server."""
CLAIMS = (Tag.STATE, Tag.ALWAYS_SENSITIVE, Tag.NEVER_EXTRACTABLE, Tag.PROTECTION_STORAGE_MASK)
"""Attributes of the server by which a client can mean a requirement, which a new object must then meet."""
PROTECTIONS = (Tag.PROTECTION_LEVEL, Tag.PROTECTION_PERIOD, Tag.QUANTUM_SAFE)
_ENDINGS = (
    *(Tag.COMPROMISE_DATE, Tag.COMPROMISE_OCCURRENCE_DATE, Tag.REVOCATION_REASON),
    *(Tag.DESTROY_DATE, Tag.ARCHIVE_DATE),
)
REFUSED = {
    **dict.fromkeys(
        _ENDINGS, "says that the object is out of use; leave it out, and revoke the object afterwards"
    ),
    **dict.fromkeys(PROTECTIONS, "is not supported: leave it out"),
}

SETTABLE = declare(
    "Attributes that clients set",
    *(Tag(tag) for tag, each in DEFINITIONS.items() if each.setter is not Setter.SERVER),
    refused=REFUSED,
    notes={
        Tag.SENSITIVE: "cannot become false again",
        Tag.EXTRACTABLE: "cannot become true again",
        Tag.OPERATION_POLICY_NAME: "is only stored: the cluster's policies decide about access",
    },
)
_INITIAL = declare(
    "Further attributes of a new object",
    *(*CLAIMS, *_DERIVED, *_OF_OTHER_OBJECTS),
    notes={
        Tag.STATE: "is Pre-Active, or Active, which activates the object unless it has an Activation Date",
        Tag.ALWAYS_SENSITIVE: "can be true only if Sensitive is",
        Tag.NEVER_EXTRACTABLE: "can be true only if Extractable is false",
        Tag.PROTECTION_STORAGE_MASK: "must allow Software",
        _DERIVED[0]: f"and the next {len(_DERIVED) - 1} give way to the node's own values",
        _OF_OTHER_OBJECTS[0]: "and all after it have no effect: they describe objects that nodes do not keep",
    },
)
USAGE_LIMITS = declare("Usage Limits", Tag.USAGE_LIMITS_TOTAL, Tag.USAGE_LIMITS_COUNT, Tag.USAGE_LIMITS_UNIT)
NAME = declare("Name", Tag.NAME_VALUE, Tag.NAME_TYPE)
STRUCTURES: tuple[Declaration, ...] = (SETTABLE, _INITIAL, NAME, USAGE_LIMITS)
