"""AsyncClient: the SDK for asyncio."""

from pathlib import Path
from types import TracebackType
from typing import Self

from qkms_client.aio.access import AsyncAccessCalls
from qkms_client.aio.approvals import AsyncApprovalCalls
from qkms_client.aio.audit import AsyncAuditCalls
from qkms_client.aio.batch import AsyncBatchCalls
from qkms_client.aio.certificates import AsyncCertificateCalls
from qkms_client.aio.cluster import AsyncClusterCalls
from qkms_client.aio.crypto import AsyncCryptoCalls
from qkms_client.aio.files import AsyncFileCalls
from qkms_client.aio.issuers import AsyncIssuerCalls
from qkms_client.aio.keys import AsyncKeyCalls
from qkms_client.aio.leasing import AsyncLeaseCalls
from qkms_client.aio.lifecycle import AsyncLifecycleCalls
from qkms_client.aio.logins import AsyncLoginCalls
from qkms_client.aio.many_keys import AsyncManyKeysCalls
from qkms_client.aio.members import AsyncMemberCalls
from qkms_client.aio.restore import AsyncRestoreCalls
from qkms_client.aio.roots import AsyncRootCalls
from qkms_client.aio.sessions import AsyncSessionCalls
from qkms_client.aio.setup import AsyncSetupCalls
from qkms_client.aio.signing import AsyncSigningCalls
from qkms_client.aio.sites import AsyncSiteCalls
from qkms_client.aio.tenants import AsyncTenantCalls
from qkms_client.aio.tokens import AsyncTokenCalls
from qkms_client.aio.usage import AsyncUsageCalls
from qkms_client.profile import load_profile
from qkms_client.types.arguments import checked_calls


@checked_calls
class AsyncClient(
    AsyncManyKeysCalls,
    AsyncSetupCalls,
    AsyncKeyCalls,
    AsyncLifecycleCalls,
    AsyncLeaseCalls,
    AsyncFileCalls,
    AsyncCryptoCalls,
    AsyncSigningCalls,
    AsyncBatchCalls,
    AsyncSessionCalls,
    AsyncClusterCalls,
    AsyncMemberCalls,
    AsyncSiteCalls,
    AsyncAccessCalls,
    AsyncApprovalCalls,
    AsyncTenantCalls,
    AsyncTokenCalls,
    AsyncLoginCalls,
    AsyncIssuerCalls,
    AsyncCertificateCalls,
    AsyncAuditCalls,
    AsyncUsageCalls,
    AsyncRestoreCalls,
    AsyncRootCalls,
):
    """A connection to the cluster as one principal, for one event loop at a time.

    It has the methods of `Client`, whose documentation explains the retries, the errors that every call can raise,
    and the arguments `key`, `timeout`, `consistency` and `request_id`. Concurrent cryptographic calls to a node
    share an RPC. With `streams=False`, each is a separate RPC.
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

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
