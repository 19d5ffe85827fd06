"""The node's configuration sets the minimum rotation period of keys."""

import pytest

from qkms.v1 import key_pb2 as pb
from qkms_node.api.convert import key_settings
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.ledger.command import Request


def made(period_ms: int, limits: LimitsSection) -> int:
    request = pb.CreateKeyRequest(key_id="payments", algorithm=pb.AES_256_GCM)
    request.rotation_period.FromMilliseconds(period_ms)
    identity = Request("0f0e0d0c-0b0a-4a0b-8c0d-0e0f00010203", bytes(32), "alice")
    return key_settings.new_key(identity, request, limits).rotation_period_ms


def changed(period_ms: int, limits: LimitsSection) -> int | None:
    request = pb.UpdateKeyRequest()
    request.update_mask.paths.append("rotation_period")
    if period_ms:
        request.key.rotation_period.FromMilliseconds(period_ms)
    return key_settings.changes(request, limits).rotation_period_ms


@pytest.mark.parametrize("ask", [made, changed])
@pytest.mark.parametrize(
    ("limits", "least"),
    [(LimitsSection(), 1_000), (LimitsSection(min_rotation_period_ms=3_600_000), 3_600_000)],
)
def test_a_shorter_period_is_refused(ask, limits: LimitsSection, least: int) -> None:
    assert ask(least, limits) == least
    with pytest.raises(InvalidField, match=rf"rotation_period.*every {least // 1000} s at most"):
        ask(least - 1, limits)


def test_the_minimum_is_configurable_and_no_period_is_always_allowed() -> None:
    assert made(50, LimitsSection(min_rotation_period_ms=50)) == 50
    assert changed(0, LimitsSection(min_rotation_period_ms=3_600_000)) == 0
