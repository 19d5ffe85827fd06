"""Client: the blocking SDK."""

from pathlib import Path
from types import TracebackType
from typing import Self

from qkms_client.profile import load_profile
from qkms_client.sync.access import AccessCalls
from qkms_client.sync.approvals import ApprovalCalls
from qkms_client.sync.audit import AuditCalls
from qkms_client.sync.batch import BatchCalls
from qkms_client.sync.certificates import CertificateCalls
from qkms_client.sync.cluster import ClusterCalls
from qkms_client.sync.crypto import CryptoCalls
from qkms_client.sync.files import FileCalls
from qkms_client.sync.issuers import IssuerCalls
from qkms_client.sync.keys import KeyCalls
from qkms_client.sync.leasing import LeaseCalls
from qkms_client.sync.lifecycle import LifecycleCalls
from qkms_client.sync.logins import LoginCalls
from qkms_client.sync.many_keys import ManyKeysCalls
from qkms_client.sync.members import MemberCalls
from qkms_client.sync.restore import RestoreCalls
from qkms_client.sync.roots import RootCalls
from qkms_client.sync.sessions import SessionCalls
from qkms_client.sync.setup import SetupCalls
from qkms_client.sync.signing import SigningCalls
from qkms_client.sync.sites import SiteCalls
from qkms_client.sync.tenants import TenantCalls
from qkms_client.sync.tokens import TokenCalls
from qkms_client.sync.usage import UsageCalls
from qkms_client.types.arguments import checked_calls


@checked_calls
class Client(
    ManyKeysCalls,
    SetupCalls,
    KeyCalls,
    LifecycleCalls,
    LeaseCalls,
    FileCalls,
    CryptoCalls,
    SigningCalls,
    BatchCalls,
    SessionCalls,
    ClusterCalls,
    MemberCalls,
    SiteCalls,
    AccessCalls,
    ApprovalCalls,
    TenantCalls,
    TokenCalls,
    LoginCalls,
    IssuerCalls,
    CertificateCalls,
    AuditCalls,
    UsageCalls,
    RestoreCalls,
    RootCalls,
):
    """A connection to the cluster as one principal. It is safe for use by several threads, and after a fork.

    The client retries a call at other nodes until its deadline. Besides the errors that a method lists, any call
    can raise PermissionDenied, or a Retryable error if no node has served it in time. A change can also raise
    OutcomeUnknown. All of these are subclasses of QkmsError.

    Common arguments:
        key: A key's id such as `payments`, its full name `keys/payments`, or a Key.
        timeout: The time limit in seconds for all attempts together; by default, the profile's `timeout_s`. A
            method that yields records applies it to each page.
        consistency: How fresh the node's state must be: `linearizable()`, `at_least(revision)`, `bounded(age)` or
            `STALE_OK`. By default, a read is never older than what this client has already seen, and the use of a
            key is also bounded by the key's `max_staleness`.
        request_id: The UUID that makes a change take effect only once; by default, a new one. To retry after
            OutcomeUnknown, pass that error's `request_id` with the same arguments.

    In the examples, `kms` is a client of a cluster that has one key, `payments`.
    """

    @classmethod
    def from_profile(cls, path: str | Path | None = None) -> Self:
        """Creates a client from a profile file. The client connects at its first call.

        Args:
            path: The profile. The default is $QKMS_PROFILE, or else the variables of a login if $QKMS_LOGIN is
                set, or else ~/.config/qkms/profile.toml.

        Raises:
            ProfileInvalid: The profile or one of its files cannot be used; the error names the field.
        """
        return cls(load_profile(path))

    @property
    def principal(self) -> str:
        """The identity in the client's certificate. Logs in if the client must, and has not yet."""
        if self._shared.login is not None and self._shared.login.identity is None:
            self.login()
        return super().principal

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
