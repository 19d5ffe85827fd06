"""The service's tests, with the key and the permissions that it has in production."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from shop import KEY, decrypt_card, encrypt_card

from qkms_client.errors import CiphertextRejected, PermissionDenied
from qkms_client.testing import MemoryServer


@pytest.fixture
def server() -> Iterator[MemoryServer]:
    with MemoryServer(setup=Path(__file__).with_name("setup.toml")) as running:
        yield running


def test_a_card_decrypts_only_for_its_customer(server: MemoryServer) -> None:
    with server.client("shop") as kms:
        ciphertext = encrypt_card(kms, "ada", b"4111")
        assert decrypt_card(kms, "ada", ciphertext) == b"4111"
        with pytest.raises(CiphertextRejected):
            decrypt_card(kms, "bob", ciphertext)


def test_the_shop_cannot_disable_its_key(server: MemoryServer) -> None:
    with server.client("shop") as kms, pytest.raises(PermissionDenied):
        kms.disable_key(KEY)


def test_a_card_survives_the_rotation(server: MemoryServer) -> None:
    with server.client("shop") as kms, server.admin() as admin:
        ciphertext = encrypt_card(kms, "ada", b"4111")
        server.advance(timedelta(days=91))
        assert admin.get_key(KEY).primary_version == 2
        assert decrypt_card(kms, "ada", ciphertext) == b"4111"
