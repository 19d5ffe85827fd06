"""What the ledger keeps about a KMIP object besides its key. Numbers are KMIP's; times are seconds since 1970."""

from enum import IntFlag
from typing import Annotated

from msgspec.structs import replace

from qkms_node.ledger.records import Record
from qkms_node.ledger.since import Since


class Usage(IntFlag):
    """The bits of a Cryptographic Usage Mask that concern operations of nodes."""

    SIGN = 0x01
    VERIFY = 0x02
    ENCRYPT = 0x04
    DECRYPT = 0x08
    WRAP_KEY = 0x10
    UNWRAP_KEY = 0x20
    MAC_GENERATE = 0x80
    MAC_VERIFY = 0x100
    DERIVE_KEY = 0x200
    UNRESTRICTED = 0x200000


class Shape(Record, frozen=True):
    """What the material is to its client; 0: does not apply. `data_type`: of secret or opaque data."""

    object_type: int = 2
    algorithm: int = 0
    bits: int = 0
    key_format: int = 1
    data_type: int = 0


class Name(Record, frozen=True):
    """A name, and whether it is text (1) or a URI (2)."""

    value: str
    kind: int = 1


class UsageLimits(Record, frozen=True):
    """How many bytes (`unit` 1) or messages (2) an object may protect: in `total`, and `count` from now on."""

    total: int
    count: int
    unit: int


class Restrictions(Record, frozen=True, omit_defaults=True):
    """The attributes that limit the use of an object, in every protocol.

    `usage`: the mask; 0 if its client gave none. `lenient`: the object is from before cluster version 9, when
    masks had no effect and Pre-Active objects decrypted; its clients may rely on both.
    `activate_s` is None until an activation is set. `revoke_s`: when Revoke deactivated the object.
    `activated`: the ledger stamped `activate_s`, so no clock can put it in the future. Needs cluster version 13.
    `from_now`: only in commands, from that version on. The object's dates that the proposer has counted from its
    own clock, each with its distance in seconds. The ledger sets them again (`clock.stamping`).
    """

    usage: int = 0
    lenient: bool = False
    activate_s: int | None = None
    process_start_s: int | None = None
    protect_stop_s: int | None = None
    deactivate_s: int | None = None
    revoke_s: int | None = None
    sensitive: bool = False
    extractable: bool = True
    limits: UsageLimits | None = None
    activated: Annotated[bool, Since(13)] = False
    from_now: Annotated[tuple[tuple[str, int], ...], Since(13)] = ()

    def allows(self, mask: int) -> bool:
        """Whether the usage mask permits all these uses."""
        return (
            self.lenient or not self.usage or bool(self.usage & Usage.UNRESTRICTED) or not int(mask) & ~self.usage
        )

    def is_pre_active(self, now_s: float) -> bool:
        """Whether the Activation Date is still to come."""
        return not self.activated and (self.activate_s is None or now_s < self.activate_s)

    def is_deactivated(self, now_s: float) -> bool:
        """Whether the object was revoked, or has reached its Deactivation Date."""
        return self.revoke_s is not None or (self.deactivate_s is not None and self.deactivate_s <= now_s)


class Revocation(Record, frozen=True):
    """The reason that Revoke gave, and the Compromise Occurrence Date."""

    code: int
    message: str = ""
    occurrence_s: int | None = None


class KmipRecord(Record, frozen=True, omit_defaults=True):
    """The attributes of an object.

    `attributes`: those that only describe it, each as TTLV in the form of KMIP 2. `complete`: false if release
    0.1.0 created the object, and dropped them. `fresh`: nobody has got the material yet.
    `of_new_pair`: a public key that is stored by an import, although the cluster has generated it.
    `replaces`, `replaced_by`: the objects before and after a ReKey.
    `has_value`: false if it was registered without a Key Value; the material of its key is then a placeholder.

    A sixteenth field would change the encoding of every record, and so the digest: msgpack's header grows.
    """

    shape: Shape
    names: tuple[Name, ...] = ()
    restrictions: Restrictions = Restrictions()
    attributes: tuple[bytes, ...] = ()
    complete: bool = True
    fresh: bool = False
    always_sensitive: bool = False
    never_extractable: bool = False
    revocation: Revocation | None = None
    of_new_pair: bool = False
    replaces: str = ""
    replaced_by: str = ""
    change_s: int = 0
    destroy_s: int | None = None
    has_value: bool = True


def count_from_now(record: KmipRecord, now_s: int, **distances_s: int) -> KmipRecord:
    """Sets dates at these distances from the present, which is `now_s` unless the ledger knows better."""
    dates = {name: now_s + distance_s for name, distance_s in distances_s.items()}
    from_now = tuple(sorted((dict(record.restrictions.from_now) | distances_s).items()))
    destroy_s = dates.pop("destroy_s", record.destroy_s)
    restrictions = replace(record.restrictions, from_now=from_now, **dates)
    if "activate_s" in dates:
        restrictions = replace(restrictions, activated=False)
    return replace(record, restrictions=restrictions, destroy_s=destroy_s)


def set_date(record: KmipRecord, name: str, date_s: int) -> KmipRecord:
    """Sets a date that a client has chosen."""
    given = record.restrictions
    from_now = tuple(each for each in given.from_now if each[0] != name)
    activated = given.activated and name != "activate_s"
    return replace(record, restrictions=replace(given, from_now=from_now, activated=activated, **{name: date_s}))
