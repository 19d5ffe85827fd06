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
    """How KMIP describes an object's material to its client. A field that does not apply is 0.

    `data_type` is the Secret Data Type or the Opaque Data Type.
    """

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
    """How much an object may protect.

    Attributes:
        total: The limit over the object's whole life.
        count: How much of the total is left.
        unit: 1 if the numbers count bytes, and 2 if they count messages.
    """

    total: int
    count: int
    unit: int


class Restrictions(Record, frozen=True, omit_defaults=True):
    """The attributes that limit the use of an object, in every protocol.

    Attributes:
        usage: The Cryptographic Usage Mask, or 0 if the client gave none.
        lenient: Whether the object is from before cluster version 9. Masks had no effect then, and Pre-Active
            objects could decrypt. The object's clients may rely on both.
        activate_s: The Activation Date, or None until one is set.
        revoke_s: When Revoke deactivated the object.
        activated: Whether the ledger has set `activate_s` from its own time. The object is then active even on a
            node whose clock is behind. Needs cluster version 13.
        from_now: The dates that the proposer has computed from its own clock, each as a field's name and its
            distance from the present in seconds. The ledger computes them again from its own time
            (`clock.stamping`), so only commands have this field. Needs cluster version 13.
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
    """The attributes of a KMIP object.

    Do not add a field. With a 16th, msgpack's map header grows, which changes the encoding of every record and so
    the ledger's digest.

    Attributes:
        attributes: The attributes that only describe the object, each as TTLV in the form of KMIP 2.
        complete: False if release 0.1.0 created the object, because that release dropped those attributes.
        fresh: Whether no client has retrieved the material yet.
        of_new_pair: Whether this is the public key of a pair that the cluster has generated. Such a key is stored
            by an import, but does not come from outside.
        replaces: The object that this one has replaced in a ReKey.
        replaced_by: The object that has replaced this one in a ReKey.
        has_value: False if the object was registered without a Key Value. Its key's material is then a
            placeholder.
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
    """Returns the record with dates that are relative to the present, such as `activate_s=0` for "now".

    The dates are computed from `now_s`. The distances are also kept in `from_now`, so that the ledger can compute
    the dates again from its own time.
    """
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
