"""Applies the usage mask, dates and other restrictions of a KMIP object to each use of its key. Pure."""

from msgspec.structs import replace

from qkms_node.errors import QkmsError
from qkms_node.ledger.keys.numbers import first_number
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip.labels import is_object, read_restrictions
from qkms_node.ledger.kmip.objects import is_destroyed
from qkms_node.ledger.kmip.records import Restrictions, Usage
from qkms_node.ledger.state import State

RETRIEVALS = frozenset({"get", "get wrapped", "digest"})
"""KMIP's own ways to read material. The specification lets them read a compromised object."""
_READS = frozenset({*RETRIEVALS, "export", "export wrapped", "get public key"})
_IN_CLEAR = frozenset({"get", "export"})

_PROTECTING = {
    "encrypt": Usage.ENCRYPT,
    "generate data key": Usage.ENCRYPT,
    "rewrap": Usage.ENCRYPT,
    "lease": Usage.ENCRYPT,
    "wrap": Usage.WRAP_KEY,
    "sign": Usage.SIGN,
    "sign a certificate request": Usage.SIGN,
    "mac": Usage.MAC_GENERATE,
    "derive": Usage.DERIVE_KEY,
}
_PROCESSING = {
    "decrypt": Usage.DECRYPT,
    "rewrap": Usage.DECRYPT,
    "lease": Usage.DECRYPT,
    "unwrap": Usage.UNWRAP_KEY,
    "verify": Usage.VERIFY,
    "verify mac": Usage.MAC_VERIFY,
    "derive": Usage.DERIVE_KEY,
}
"""The bits that operations need. Any other operation needs Unrestricted."""


def find_restrictions(state: State, key: KeyRecord, number: int) -> Restrictions | None:
    """Returns the restrictions on the use of a version; None unless its key is a KMIP object.

    An object is the first version of its key. Earlier releases may have added further versions, and the object's
    dates do not apply to those. They become unusable when the object is destroyed.
    """
    if not is_object(key):
        return None
    found = key.kmip.restrictions if key.kmip else read_restrictions(key.labels)
    if number == first_number(state, key.key_id):
        return found
    dates = dict.fromkeys(("process_start_s", "protect_stop_s", "deactivate_s"))
    return replace(found, activate_s=0, revoke_s=0 if is_destroyed(state, key) else None, **dates)


def require_permitted(
    key: KeyRecord, given: Restrictions, operation: str, now_s: float, *, protects: bool, counted: bool = False
) -> None:
    """Raises QkmsError unless the object may be used. `counted`: the caller counts the use against its limits."""
    if key.kmip and not key.kmip.has_value and operation not in RETRIEVALS:
        raise _refuse(key, given, operation, "Key Value Present", "is false")
    if operation in _READS:
        if given.sensitive and operation in _IN_CLEAR:
            message = f"keys/{key.key_id} is Sensitive: it leaves the cluster only wrapped"
            raise QkmsError("NOT_EXPORTABLE", message, name=f"keys/{key.key_id}", attribute="Sensitive")
        return
    _require_dates(f"keys/{key.key_id}", given, now_s, protects=protects)
    needed = (_PROTECTING if protects else _PROCESSING).get(operation, Usage.UNRESTRICTED)
    if not given.allows(needed):
        raise _refuse(key, given, operation, "Cryptographic Usage Mask", "does not allow that")
    if protects and given.limits and not counted:
        raise _refuse(key, given, operation, "Usage Limits", "are counted only over KMIP")
    if operation == "lease" and not _is_leasable(given, now_s):
        message = f"keys/{key.key_id} has KMIP attributes that restrict its use; encrypt and decrypt at the nodes"
        raise QkmsError("LEASE_REFUSED", message, name=f"keys/{key.key_id}")


def _is_leasable(given: Restrictions, now_s: float) -> bool:
    """Whether the restrictions allow a lease.

    A leased key both encrypts and decrypts, whichever it was asked for, and its holder checks no restrictions. So
    the object must allow both uses now, and must have neither an end date nor usage limits.
    """
    ends = (given.protect_stop_s, given.deactivate_s, given.revoke_s, given.limits)
    has_begun = not given.is_pre_active(now_s) and (given.process_start_s or 0) <= now_s
    return has_begun and given.allows(Usage.ENCRYPT | Usage.DECRYPT) and all(each is None for each in ends)


def _require_dates(name: str, given: Restrictions, now_s: float, *, protects: bool) -> None:
    if protects and given.is_deactivated(now_s):
        message = f"{name} was revoked over KMIP, or has reached its Deactivation Date: it only decrypts"
        raise QkmsError("VERSION_DISABLED", message, state="DEACTIVATED")
    if given.is_pre_active(now_s) and (protects or not (given.lenient or given.is_deactivated(now_s))):
        raise QkmsError("VERSION_STAGED", f"{name} is Pre-Active; activate it over KMIP first")
    if protects and given.protect_stop_s is not None and given.protect_stop_s <= now_s:
        message = f"{name} has reached its Protect Stop Date: it only decrypts and verifies; use another key"
        raise QkmsError("VERSION_DISABLED", message, state="DEACTIVATED")
    if not protects and given.process_start_s is not None and now_s < given.process_start_s:
        raise QkmsError("VERSION_STAGED", f"{name} neither decrypts nor verifies before its Process Start Date")


def _refuse(key: KeyRecord, given: Restrictions, operation: str, attribute: str, problem: str) -> QkmsError:
    allowed = (name for name, bits in (_PROTECTING | _PROCESSING).items() if bits & given.usage == bits)
    return QkmsError(
        "ALGORITHM_UNSUITABLE",
        f"keys/{key.key_id} cannot {operation}: its KMIP {attribute} {problem}; use another key",
        algorithm=key.algorithm,
        operation=operation,
        operations=", ".join(allowed),
        attribute=attribute,
    )
