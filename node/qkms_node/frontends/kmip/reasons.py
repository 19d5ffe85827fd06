"""Maps errors to KMIP's Result Reasons. Pure."""

from qkms_node.errors import QkmsError
from qkms_node.frontends.kmip.fields import Failure
from qkms_node.frontends.kmip.names import Reason, Version
from qkms_node.frontends.kmip.ttlv import Malformed

_BY_CODE = {
    "PERMISSION_DENIED": Reason.PERMISSION_DENIED,
    "KEY_NOT_FOUND": Reason.ITEM_NOT_FOUND,
    "KEY_DELETED": Reason.ITEM_NOT_FOUND,
    "VERSION_NOT_FOUND": Reason.ITEM_NOT_FOUND,
    "VERSION_LOST": Reason.ITEM_NOT_FOUND,
    "VERSION_DESTROYED": Reason.ITEM_NOT_FOUND,
    "NOT_EXPORTABLE": Reason.NOT_EXTRACTABLE,
    "INVALID_FIELD": Reason.INVALID_FIELD,
    "MATERIAL_REJECTED": Reason.INVALID_FIELD,
    "ALGORITHM_UNSUITABLE": Reason.INVALID_OBJECT_TYPE,
    "CIPHERTEXT_REJECTED": Reason.CRYPTOGRAPHIC_FAILURE,
    "ILLEGAL_TRANSITION": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "KEY_DISABLED": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "VERSION_STAGED": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "VERSION_COMPROMISED": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "VERSION_DISABLED": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "KEY_EXISTS": Reason.NON_UNIQUE_NAME_ATTRIBUTE,
    "NOT_SUPPORTED": Reason.FEATURE_NOT_SUPPORTED,
}
_BY_ATTRIBUTE = {
    "Cryptographic Usage Mask": Reason.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK,
    "IV/Counter/Nonce": Reason.MISSING_INITIALIZATION_VECTOR,
    "Key Value Present": Reason.KEY_VALUE_NOT_PRESENT,
    "Sensitive": Reason.SENSITIVE,
    "Usage Limits": Reason.USAGE_LIMIT_EXCEEDED,
}
"""By the attribute that the core names in the metadata of a refusal."""
_BEFORE_VERSION_2 = {
    Reason.WRONG_KEY_LIFECYCLE_STATE: Reason.PERMISSION_DENIED,
    Reason.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK: Reason.PERMISSION_DENIED,
    Reason.USAGE_LIMIT_EXCEEDED: Reason.PERMISSION_DENIED,
    Reason.OBJECT_DESTROYED: Reason.PERMISSION_DENIED,
    Reason.ATTRIBUTE_READ_ONLY: Reason.PERMISSION_DENIED,
    Reason.ATTRIBUTE_NOT_FOUND: Reason.ITEM_NOT_FOUND,
    Reason.ATTRIBUTE_INSTANCE_NOT_FOUND: Reason.ITEM_NOT_FOUND,
    Reason.WRAPPING_OBJECT_NOT_FOUND: Reason.ITEM_NOT_FOUND,
    Reason.ATTRIBUTE_SINGLE_VALUED: Reason.ILLEGAL_OPERATION,
    Reason.INVALID_OBJECT_TYPE: Reason.ILLEGAL_OPERATION,
    Reason.MISSING_INITIALIZATION_VECTOR: Reason.INVALID_MESSAGE,
}
"""The other reasons that KMIP 1 lacks become Invalid Field."""


def explain(error: QkmsError, version: Version) -> tuple[Reason, str]:
    """Returns a reason that this version defines, and the Result Message."""
    if not isinstance(error, Failure | Malformed):
        reason = _BY_CODE.get(error.code, Reason.GENERAL_FAILURE)
        reason = _BY_ATTRIBUTE.get(error.metadata.get("attribute", ""), reason)
        message = f"{error.message} ({error.code})"
    else:
        reason = error.reason if isinstance(error, Failure) else Reason.INVALID_MESSAGE
        message = str(error)
    if version < (2, 0) and Reason.OBJECT_ALREADY_EXISTS < reason < Reason.GENERAL_FAILURE:
        reason = _BEFORE_VERSION_2.get(reason, Reason.INVALID_FIELD)
    if version < (1, 2) and reason is Reason.KEY_VALUE_NOT_PRESENT:
        reason = Reason.ILLEGAL_OPERATION
    if version < (1, 4) and reason in (Reason.SENSITIVE, Reason.NOT_EXTRACTABLE):
        reason = Reason.PERMISSION_DENIED
    return reason, message
