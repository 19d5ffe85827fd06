"""What the crypto port tells a caller whose certificate was revoked after its connection began."""

from uuid import uuid4

import grpc
import pytest

from one_node.local_node import BOB, local_node
from qkms.v1 import crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_client import AsyncClient, CertificateSelector

pytestmark = pytest.mark.node


async def test_a_change_is_refused_definitely_and_other_calls_go_to_the_main_listener(tmp_path, monkeypatch):
    """UNAVAILABLE would leave the caller of a change in doubt whether it has happened."""
    monkeypatch.setattr("qkms_node.frontends.listener.EXPIRED_S", 600)
    async with (
        local_node(tmp_path) as node,
        AsyncClient(node.profile()) as kms,
        node.crypto_channel(BOB) as channel,
    ):
        await kms.create_key("cards")
        encrypt = crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt
        disable = key_pb2_grpc.KeyServiceStub(channel).DisableKey
        await encrypt(crypto_pb2.EncryptRequest(name="keys/cards"))
        await kms.revoke_certificates(CertificateSelector(principal=BOB.uri))
        with pytest.raises(grpc.aio.AioRpcError) as change:
            await disable(key_pb2.DisableKeyRequest(name="keys/cards", request_id=str(uuid4())))
        with pytest.raises(grpc.aio.AioRpcError) as use:
            await encrypt(crypto_pb2.EncryptRequest(name="keys/cards"))
        assert change.value.code() is grpc.StatusCode.UNAUTHENTICATED
        assert use.value.code() is grpc.StatusCode.UNAVAILABLE
        assert "was revoked" in use.value.details()
