"""For tests of small taps, which a link finds only once it has been learnt."""

import pytest

from qkms_node.service.qkd.monitoring import baseline


@pytest.fixture(autouse=True)
def learnt_links(monkeypatch):
    """Skips the first hour, for which a link whose gauge never changes counts as noisy."""
    monkeypatch.setattr(baseline, "LEARNING_S", 0.0)
