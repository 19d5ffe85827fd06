"""The cluster's own keys: they are stored like any other, but no request can name, list or watch them.

No valid key id begins with @.
"""

from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.state import State

WRAPPING_RSA = "@wrapping-key-rsa"
WRAPPING_ML_KEM = "@wrapping-key-ml-kem"
INTERNAL = (WRAPPING_RSA, WRAPPING_ML_KEM)


def count_keys(state: State) -> int:
    """The number of keys, without the cluster's own."""
    return len(state.keys) - sum(key_id in state.keys for key_id in INTERNAL)


def is_exposed(state: State, key: KeyRecord) -> bool:
    """Returns whether machines outside the cluster may know the primary version of an internal key.

    That is so if the key has not changed since a member other than a witness was removed, or a history started.
    """
    removals = (former.revision for former in state.former_members.values() if not former.witness)
    return key.revision < max((*removals, *state.histories), default=0)
