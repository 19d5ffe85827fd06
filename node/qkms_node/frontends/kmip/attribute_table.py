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
    """The request that creates the object; then it is fixed."""
    CLIENT = auto()
    METADATA = auto()
    """The client, and the value has no effect on the key."""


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
    Tag.OPERATION_POLICY_NAME: Definition(Type.TEXT, Setter.METADATA),
    Tag.ORIGINAL_CREATION_DATE: Definition(Type.TIME, Setter.METADATA, (1, 2)),
    Tag.CUSTOM_ATTRIBUTE: Definition(Type.STRUCTURE, Setter.METADATA, many=True),
}

_ABSENT = {
    "is not supported: nodes keep no certificates": (
        Tag.CERTIFICATE_TYPE,
        Tag.CERTIFICATE_LENGTH,
        Tag.DIGITAL_SIGNATURE_ALGORITHM,
    ),
    "is not supported: nodes archive nothing": (Tag.ARCHIVE_DATE,),
    "is not supported: leave it out": (
        Tag.NIST_KEY_TYPE,
        Tag.PROTECTION_LEVEL,
        Tag.PROTECTION_PERIOD,
        Tag.PROTECTION_STORAGE_MASK,
        Tag.QUANTUM_SAFE,
    ),
}
SETTABLE = declare(
    "Attributes that clients set",
    *(Tag(tag) for tag, each in DEFINITIONS.items() if each.setter is not Setter.SERVER),
    refused={
        **{Tag(tag): "is set by the server" for tag, each in DEFINITIONS.items() if each.setter is Setter.SERVER},
        **{tag: problem for problem, tags in _ABSENT.items() for tag in tags},
    },
    notes={
        Tag.SENSITIVE: "cannot become false again",
        Tag.EXTRACTABLE: "cannot become true again",
        Tag.OPERATION_POLICY_NAME: "is only stored: the cluster's policies decide about access",
    },
)
USAGE_LIMITS = declare("Usage Limits", Tag.USAGE_LIMITS_TOTAL, Tag.USAGE_LIMITS_COUNT, Tag.USAGE_LIMITS_UNIT)
NAME = declare("Name", Tag.NAME_VALUE, Tag.NAME_TYPE)
STRUCTURES: tuple[Declaration, ...] = (SETTABLE, NAME, USAGE_LIMITS)
