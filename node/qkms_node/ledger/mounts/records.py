"""The record of a mount. A mount also exists without one, if it is the default mount or has keys."""

from qkms_node.ledger.records import Record


class MountRecord(Record, frozen=True):
    """The settings of a mount of Vault's API.

    Attributes:
        path: The mount's path, without slashes at its ends.
        is_enabled: False for a mount that was configured but never explicitly enabled.
        disable_upsert: Whether encrypting with an unknown key is refused, instead of creating the key.
        shown: Settings that have no effect on a transit engine, each as a name and a JSON value. They are stored
            because clients such as Terraform expect to read them back.
    """

    path: str
    creator: str
    create_ms: int
    is_enabled: bool = False
    disable_upsert: bool = False
    shown: dict[str, str] = {}
