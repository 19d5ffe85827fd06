"""The public keys of all versions that may verify, as a JWK Set."""

from collections.abc import Iterable

from qkms_client import errors as e
from qkms_client.consistency import Consistency
from qkms_client.flows import batch
from qkms_client.flows.keys import list_versions
from qkms_client.flows.signing import get_public_key
from qkms_client.transport.call import Rules
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types import Key, VersionState

VERIFYING = (VersionState.ACTIVE, VersionState.DEACTIVATED)
_NOT_USED = (e.KeyDisabled, e.VersionDisabled, e.VersionCompromised, e.VersionDestroyed, e.VersionTooOld)

Jwks = dict[str, list[dict[str, str]]]


def get_jwks(
    rules: Rules, keys: Iterable[str | Key], consistency: Consistency | None, timeout: float | None
) -> Flow[Jwks]:
    """ListVersions and GetPublicKey, within one deadline. Omits versions that cannot be used."""
    start = now = (yield Pause(0)).time
    budget = rules.timeout if timeout is None else timeout
    found = []
    for key in keys:
        versions = yield from list_versions(rules, key, consistency, budget - (now - start), VERIFYING)
        now = (yield Pause(0)).time
        asked = [get_public_key(rules, key, one.version, consistency, budget - (now - start)) for one in versions]
        for public in (yield from batch.run(asked)):
            if isinstance(public, _NOT_USED):
                continue
            if isinstance(public, e.QkmsError):
                raise public
            found.append(public.jwk())
        now = (yield Pause(0)).time
    return {"keys": found}
