"""A command that is interrupted names its last change, also one without a request id."""

import pytest

from qkms_client.cli.clients.command_client import CommandClient
from qkms_client.cli.clients.effects import Effects, explain_interruption
from qkms_client.cli.printing.failure import DONE_UNSEEN
from qkms_client.testing import MemoryServer

pytestmark = pytest.mark.node


def test_a_registered_certificate_is_an_effect_and_a_read_is_not():
    recorded = Effects()
    with MemoryServer() as server, CommandClient(profile := server.profile("payments"), recorded) as client:
        list(client.list_keys())
        assert recorded.last is None
        client.register_certificate(profile.certificate.read_bytes())
    message, status = explain_interruption(KeyboardInterrupt(), recorded)
    assert "RegisterCertificate has taken effect" in message
    assert status == DONE_UNSEEN
