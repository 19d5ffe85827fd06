"""The record of a mount. A mount also exists without one, if it is the default mount or has keys."""

from qkms_node.ledger.records import Record


class MountRecord(Record, frozen=True):
    """`path`: without slashes at its ends. `is_enabled` is false for a mount that was only configured.

    `disable_upsert`: encrypting creates no key. `shown`: by name and in JSON, settings that have no effect on a
    transit engine; clients such as Terraform expect to read them back.
    """

    path: str
    creator: str
    create_ms: int
    is_enabled: bool = False
    disable_upsert: bool = False
    shown: dict[str, str] = {}
