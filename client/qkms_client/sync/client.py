"""Client: the blocking SDK."""

from pathlib import Path
from types import TracebackType
from typing import Self

from qkms_client.profile import load_profile
from qkms_client.sync.access import AccessCalls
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
from qkms_client.sync.members import MemberCalls
from qkms_client.sync.restore import RestoreCalls
from qkms_client.sync.roots import RootCalls
from qkms_client.sync.sessions import SessionCalls
from qkms_client.sync.signing import SigningCalls
from qkms_client.sync.sites import SiteCalls
from qkms_client.sync.tenants import TenantCalls
from qkms_client.sync.tokens import TokenCalls
from qkms_client.types.arguments import checked_calls


@checked_calls
class Client(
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
    TenantCalls,
    TokenCalls,
    LoginCalls,
    IssuerCalls,
    CertificateCalls,
    AuditCalls,
    RestoreCalls,
    RootCalls,
):
    """A connection to the cluster as one principal. Safe for use by several threads, and after a fork.

    The client retries at other nodes until the call's deadline, and retries a mutation only with the same
    request_id. Reads are never older than what this client has already seen.
    """

    @classmethod
    def from_profile(cls, path: str | Path | None = None) -> Self:
        """Creates a client from a profile file: `path`, else $QKMS_PROFILE, else ~/.config/qkms/profile.toml.

        If $QKMS_LOGIN is set, the variables of a login take the place of the last. Raises ProfileInvalid.
        """
        return cls(load_profile(path))

    @property
    def principal(self) -> str:
        """The identity in the client's certificate. Logs in if the client must, and has not yet."""
        if self._rules.login is not None and self._rules.login.identity is None:
            self.login()
        return super().principal

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
