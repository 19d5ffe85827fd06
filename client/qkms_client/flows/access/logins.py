"""Logins, for callers that need their result."""

from qkms_client.errors import ProfileInvalid
from qkms_client.profile import Profile
from qkms_client.transport.calls.call import SharedState, ensure_login
from qkms_client.transport.flow import Flow
from qkms_client.transport.identity.login_attempt import Identity


def require_login(shared: SharedState, timeout: float | None) -> Flow[Identity]:
    """Returns a valid identity. Raises ProfileInvalid if the profile has no login."""
    yield from ensure_login(shared, timeout)
    if shared.login is None or shared.login.identity is None:
        raise ProfileInvalid(
            "the profile has a certificate, and does not log in; give it a table [login], or set $QKMS_LOGIN in "
            "place of $QKMS_PROFILE"
        )
    return shared.login.identity


def resolve_profile(shared: SharedState, profile: Profile, timeout: float | None) -> Flow[Profile]:
    """Returns a profile with the client's certificate and key: `profile` itself, unless it logs in."""
    return profile if shared.login is None else (yield from require_login(shared, timeout)).profile
