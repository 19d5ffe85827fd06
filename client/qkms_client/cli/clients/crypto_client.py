"""The client of the commands that only use a key. Scripts run them in loops, so it loads no other service."""

from typing import Self

from qkms_client.cli.asking.confirmation import ask_for_approval
from qkms_client.profile import Profile
from qkms_client.sync.batch import BatchCalls
from qkms_client.sync.crypto import CryptoCalls
from qkms_client.sync.logins import LoginCalls
from qkms_client.sync.signing import SigningCalls
from qkms_client.types.arguments import checked_calls


@checked_calls
class CryptoClient(CryptoCalls, SigningCalls, BatchCalls, LoginCalls):
    """A part of `Client`. Its calls change nothing in the cluster, so it has no effects to record."""

    def __init__(self, profile: Profile) -> None:
        super().__init__(profile)
        self.wait_for_approvals(ask_for_approval)
        if profile.login is not None:  # as for every other command, a refused login is reported first
            self.login()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
