"""Logins with a platform's token."""

from qkms_client.aio.runner import AsyncRunner
from qkms_client.flows.access import logins as flows
from qkms_client.profile.login import LoginResult


class AsyncLoginCalls(AsyncRunner):
    """Logins with a platform's token."""

    async def login(self, *, timeout: float | None = None) -> LoginResult:
        """Returns the client's current login, and logs in if it has none.

        Every call logs in when it has to. Use this method to fail at start-up rather than at the first request.

        Raises:
            LoginRefused: The cluster does not accept the token.
            IssuerUnavailable: The nodes cannot get the public keys of the token's issuer.
            Unavailable: No node has completed the login in time.
            ProfileInvalid: There is no token, or the profile has a certificate instead of a login.
        """
        return (await self._run(flows.require_login(self._shared, timeout))).result
