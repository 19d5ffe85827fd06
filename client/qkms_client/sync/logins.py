"""Logins with a platform's token."""

# Generated from aio/logins.py by `make sync-client`: edit that file.
from qkms_client.flows import logins as flows
from qkms_client.login import LoginResult
from qkms_client.sync.runner import Runner


class LoginCalls(Runner):
    """Logins with a platform's token."""

    def login(self, *, timeout: float | None = None) -> LoginResult:
        """Returns the client's current login; logs in if it has none.

        Every call logs in when it has to. Use this one to fail at start-up rather than at the first request.
        Raises LoginRefused, IssuerUnavailable, Unavailable, and ProfileInvalid if there is no token or the profile
        has a certificate instead of a login.
        """
        return (self._run(flows.require_login(self._rules, timeout))).result
