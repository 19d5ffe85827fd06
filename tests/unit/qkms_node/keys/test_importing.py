"""The sealed private key of an import. See test_encoding for the imported material."""

import pytest

from qkms.crypto.wrapping import Method, WrappingPrivateKey
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.hierarchy.importing import ImportBinding, unwrap_import_key, wrap_import_key
from qkms_node.keys.secret import KeyEncryptionKey

KEK = KeyEncryptionKey(bytes(range(32)))
BOUND = ImportBinding("payments", "i1", Method.MLKEM768_AES_KWP, 3)
PRIVATE = WrappingPrivateKey.generate(BOUND.method)


def test_an_import_key_round_trip() -> None:
    assert unwrap_import_key(KEK, wrap_import_key(KEK, PRIVATE, BOUND), BOUND).public == PRIVATE.public
    assert BOUND.purpose == "keys/payments/imports/i1"


@pytest.mark.parametrize(
    "other",
    [
        ImportBinding("salaries", "i1", Method.MLKEM768_AES_KWP, 3),
        ImportBinding("payments", "i2", Method.MLKEM768_AES_KWP, 3),
        ImportBinding("payments", "i1", Method.RSA_OAEP_SHA256, 3),
        ImportBinding("payments", "i1", Method.MLKEM768_AES_KWP, 4),
    ],
)
def test_an_import_key_is_bound_to_its_key_and_import(other: ImportBinding) -> None:
    with pytest.raises(WrapRejected):
        unwrap_import_key(KEK, wrap_import_key(KEK, PRIVATE, BOUND), other)


def test_another_root_or_altered_bytes_are_rejected() -> None:
    sealed = wrap_import_key(KEK, PRIVATE, BOUND)
    with pytest.raises(WrapRejected):
        unwrap_import_key(KeyEncryptionKey(bytes(32)), sealed, BOUND)
    with pytest.raises(WrapRejected):
        unwrap_import_key(KEK, sealed[:-1] + bytes([sealed[-1] ^ 1]), BOUND)
