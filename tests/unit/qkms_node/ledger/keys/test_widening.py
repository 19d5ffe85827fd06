"""The command cannot import the ledger, so it has a comparison of its own, which must agree."""

from dataclasses import replace as with_fields
from datetime import timedelta
from itertools import product

import pytest
from msgspec.structs import replace

from ledger_models.kmip_objects import build_record
from ledgers.ledger_world import seeded
from qkms_client import Grade, Key
from qkms_client.widening.limits import KEY_FLAGS, KEY_RESTRICTIONS, compare_key, compare_key_flags
from qkms_node.ledger.commands import KeyChanges
from qkms_node.ledger.keys.widening import OF_KEY, list_widened, widens
from qkms_node.ledger.kmip.records import Restrictions, Usage, UsageLimits

KEY = Key("keys/a", "AES_256_GCM", 1, 1, None, Grade.UNSPECIFIED, timedelta(), {}, "", 0)
GRADES = (Grade.UNSPECIFIED, Grade.PQC, Grade.QKD, Grade.QKD_PQC)
SETTINGS = {
    "required_context": ("required_context", {each: each for each in ((), ("a",), ("b",), ("a", "b"))}),
    "required_grade": ("required_grade", dict(zip(GRADES, range(4), strict=True))),
    "max_qber": ("max_qber", {each: each for each in (0.0, 0.02, 0.05)}),
    "max_staleness": ("max_staleness_ms", {timedelta(seconds=each): each * 1000 for each in (0, 5, 30)}),
    "min_decrypt_version": ("min_decrypt", {each: each for each in range(4)}),
    "min_encrypt_version": ("min_encrypt", {each: each for each in range(4)}),
}
"""By the client's name: the ledger's name, and each value in both forms."""


@pytest.mark.parametrize("name", KEY_RESTRICTIONS)
def test_the_command_and_the_ledger_agree_on_what_widens(name):
    field, values = SETTINGS[name]
    record = seeded().create().key
    for old, new in product(values, repeat=2):
        widened = list_widened(replace(record, **{field: values[old]}), replace(record, **{field: values[new]}))
        assert bool(widened) == any(compare_key(with_fields(KEY, **{name: old}), {name: new})), (old, new)


@pytest.mark.parametrize(
    ("name", "loose", "strict"),
    [
        ("usage", 0, Usage.ENCRYPT | Usage.DECRYPT),
        ("usage", Usage.UNRESTRICTED, Usage.DECRYPT),
        ("usage", Usage.ENCRYPT | Usage.DECRYPT, Usage.DECRYPT),
        ("limits", None, UsageLimits(9, 9, 1)),
        ("limits", UsageLimits(9, 9, 1), UsageLimits(9, 3, 1)),
        ("activate_s", 5, 6),
        ("activate_s", 5, None),
        ("process_start_s", None, 5),
        ("deactivate_s", 6, 5),
        ("revoke_s", None, 0),
        ("lenient", True, False),
    ],
)
def test_a_restriction_of_a_kmip_object_widens_in_one_direction(name, loose, strict):
    key = seeded().create().key
    wide, narrow = (
        replace(key, kmip=build_record([], restrictions=Restrictions(**{name: x}))) for x in (loose, strict)
    )
    assert list_widened(narrow, wide) == [name]
    assert list_widened(wide, narrow) == []


def test_each_setting_of_a_key_is_compared_or_allows_nothing():
    neutral = {"labels", "label_changes", "rotation_period_ms", "prefer_qkd", "lead_time_ms"}
    assert set(KeyChanges.__struct_fields__) - OF_KEY.keys() == neutral


@pytest.mark.parametrize(("name", "old", "new"), list(product(KEY_FLAGS, (False, True), (False, True))))
def test_a_setup_file_and_the_ledger_agree_on_the_flags(name, old, new):
    assert widens(name, old, new) == any(compare_key_flags(with_fields(KEY, **{name: old}), {name: new}))
