"""Deadlines of waits are meant for an idle machine, and one variable scales them all."""

import pytest

from qkms_dev.cluster.waits import NotYet, WaitExpired, patient, wait_for


def never() -> None:
    raise NotYet("nothing")


def test_one_variable_scales_every_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QKMS_PATIENCE", "0.5")
    assert patient(10.0) == 5.0
    with pytest.raises(WaitExpired, match=r"waited 0.01 s for it; last seen: nothing"):
        wait_for("it", never, 0.02)
    monkeypatch.delenv("QKMS_PATIENCE")
    assert patient(10.0) == 10.0


@pytest.mark.parametrize("wrong", ["", "much", "0", "-1", "nan", "inf"])
def test_an_invalid_factor_is_refused(monkeypatch: pytest.MonkeyPatch, wrong: str) -> None:
    monkeypatch.setenv("QKMS_PATIENCE", wrong)
    with pytest.raises(ValueError, match="QKMS_PATIENCE"):
        patient(1.0)
