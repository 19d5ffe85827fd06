"""KMIP's tags and enumerations under one import, and a few of its other numbers."""

from qkms_node.api.convert.kmip_objects import State as State
from qkms_node.frontends.kmip.enumerations import Operation as Operation
from qkms_node.frontends.kmip.enumerations import Reason as Reason
from qkms_node.frontends.kmip.tags import Tag as Tag

Version = tuple[int, int]

AES = 3
RAW = 1
GCM = 9
SHA_256 = 6
SYMMETRIC_KEY_OBJECT = 2
KEY_COMPROMISE = 2
TEXT_NAME, URI_NAME = NAME_TYPES = (1, 2)
BYTES, MESSAGES = 1, 2
"""The units of Usage Limits."""
STOP, CONTINUE = 2, 1
"""What follows the failure of an operation in a batch."""
