"""KMIP's tags and enumerations under one import, and the types of attributes."""

from qkms_node.frontends.kmip.enumerations import Operation as Operation
from qkms_node.frontends.kmip.enumerations import Reason as Reason
from qkms_node.frontends.kmip.enumerations import State as State
from qkms_node.frontends.kmip.tags import Tag as Tag
from qkms_node.frontends.kmip.ttlv import Type

Version = tuple[int, int]

AES, RAW, GCM, SHA_256, SYMMETRIC_KEY_OBJECT, TEXT_NAME, KEY_COMPROMISE = 3, 1, 9, 6, 2, 1, 2
URI_NAME = 2
NAME_TYPES = (TEXT_NAME, URI_NAME)
ENCRYPT_AND_DECRYPT = 0x0C
STOP, CONTINUE = 2, 1
"""What follows the failure of an operation in a batch."""

METADATA_TYPES: dict[int, Type] = {
    Tag.OBJECT_GROUP: Type.TEXT,
    Tag.ALTERNATIVE_NAME: Type.STRUCTURE,
    Tag.APPLICATION_SPECIFIC_INFORMATION: Type.STRUCTURE,
    Tag.COMMENT: Type.TEXT,
    Tag.CONTACT_INFORMATION: Type.TEXT,
    Tag.CRYPTOGRAPHIC_PARAMETERS: Type.STRUCTURE,
    Tag.DESCRIPTION: Type.TEXT,
    Tag.LINK: Type.STRUCTURE,
    Tag.OPERATION_POLICY_NAME: Type.TEXT,
    Tag.ORIGINAL_CREATION_DATE: Type.TIME,
}
"""Standard attributes that are stored as clients set them, and have no effect on the key."""
ATTRIBUTE_TYPES: dict[int, Type] = {
    **METADATA_TYPES,
    Tag.UNIQUE_IDENTIFIER: Type.TEXT,
    Tag.NAME: Type.STRUCTURE,
    Tag.OBJECT_TYPE: Type.ENUMERATION,
    Tag.CRYPTOGRAPHIC_ALGORITHM: Type.ENUMERATION,
    Tag.CRYPTOGRAPHIC_LENGTH: Type.INTEGER,
    Tag.CRYPTOGRAPHIC_USAGE_MASK: Type.INTEGER,
    Tag.STATE: Type.ENUMERATION,
    Tag.DIGEST: Type.STRUCTURE,
    Tag.INITIAL_DATE: Type.TIME,
    Tag.LAST_CHANGE_DATE: Type.TIME,
    Tag.ACTIVATION_DATE: Type.TIME,
    Tag.DEACTIVATION_DATE: Type.TIME,
    Tag.COMPROMISE_DATE: Type.TIME,
    Tag.KEY_FORMAT_TYPE: Type.ENUMERATION,
    Tag.FRESH: Type.BOOLEAN,
    Tag.SENSITIVE: Type.BOOLEAN,
    Tag.EXTRACTABLE: Type.BOOLEAN,
}
ATTRIBUTE_NAMES = {Tag(tag).name.replace("_", " ").title(): tag for tag in ATTRIBUTE_TYPES}
"""Attributes by their names in KMIP 1."""
