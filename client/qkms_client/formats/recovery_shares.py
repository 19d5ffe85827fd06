"""Joins share texts to the recovery key, and raises the SDK's errors."""

from collections.abc import Sequence

from qkms.crypto.recovery import RecoveryKey, join_shares, read_share
from qkms.errors import SharesRejected
from qkms_client.errors import RecoveryFailed


def joined(texts: Sequence[str]) -> RecoveryKey:
    """Joins the texts of recovery shares to the recovery key. Raises RecoveryFailed, which names a bad share."""
    shares = []
    for place, text in enumerate(texts, start=1):
        try:
            shares.append(read_share(text))
        except SharesRejected as error:
            raise RecoveryFailed(f"share number {place} of the given ones: {error}") from None
    try:
        return join_shares(shares)
    except SharesRejected as error:
        raise RecoveryFailed(str(error)) from None
