"""Which records a query finds, and which cannot tell."""

import pytest

from qkms.serials import build_serial, format_serial, read_lineage
from qkms_node.audit.records import Fields
from qkms_node.service.audit.filters import Filter, Undecided

FIRST = "0A1B"
RENEWED = format_serial(build_serial(bytes.fromhex(read_lineage(FIRST)), 7, b"nonce"))
DECRYPT = {
    "principal": "shop",
    "resource": "keys/pay",
    "listener": "rpc",
    "decisions": (("crypto.decrypt", "pay", True, "rule"),),
}
NEW = Fields(1, 5, **DECRYPT, versions=("keys/pay/versions/1",), credential=f"certificates/{RENEWED}")
OLD = Fields(1, 5, **DECRYPT)
OLD_READ = Fields(1, 5, resource="keys/pay", decisions=(("keys.get", "pay", True, "rule"),))
OLD_UPDATE = Fields(1, 5, method="KeyService/UpdateKey", decisions=(("keys.update", "pay", False, ""),))
COUNTED = Fields(1, 5, principal="shop", count=9)
DESTRUCTION = Fields(1, 5, method="destroy_version", resource="keys/pay/versions/1")
OWN = Fields(1, 5, method="audit/deleted")


@pytest.mark.parametrize(
    ("record", "wanted", "expected"),
    [
        (NEW, Filter(resource="keys/pay/versions/1"), "found"),
        (NEW, Filter(resource="keys/pay/versions/10"), ""),
        (NEW, Filter(credential=FIRST), "found"),
        (NEW, Filter(credential="0a:1b"), "found"),
        (NEW, Filter(credential=f"certificates/{FIRST}"), ""),
        (NEW, Filter(credential="no serial"), ""),
        (OLD, Filter(resource="keys/pay"), "found"),
        (OLD, Filter(resource="keys/pay/versions/1"), "earlier"),
        (OLD, Filter(resource="keys/other/versions/1"), ""),
        (OLD, Filter(resource="keys/pay/versions/1", start_ms=6), ""),
        (OLD, Filter(credential=FIRST), "earlier"),
        (OLD, Filter(credential=FIRST, resource="keys/other"), ""),
        (OLD, Filter(credential="tokens/00"), ""),
        (OLD_READ, Filter(resource="keys/pay/versions/1"), ""),
        (OLD_UPDATE, Filter(resource="keys/pay"), "found"),
        (OLD_UPDATE, Filter(resource="keys/other"), ""),
        (COUNTED, Filter(principal="shop"), "found"),
        (COUNTED, Filter(resource="keys/pay"), "counted"),
        (COUNTED, Filter(resource="keys/pay", principal="other"), ""),
        (DESTRUCTION, Filter(resource="keys/pay"), "found"),
        (DESTRUCTION, Filter(resource="keys/pa"), ""),
        (OWN, Filter(credential=FIRST), ""),
    ],
)
def test_a_record_matches_or_does_not_or_cannot_tell(record, wanted, expected):
    undecided = Undecided()
    assert wanted.admits(record, undecided) == (expected == "found")
    assert undecided.earlier_release_ms == (5 if expected == "earlier" else 0)
    assert undecided.counted_ms == (5 if expected == "counted" else 0)
