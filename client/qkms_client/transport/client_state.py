"""State and helpers that both clients share."""

import random
from functools import partial
from uuid import UUID, uuid4

from qkms_client.errors import ProfileInvalid
from qkms_client.profile import Profile
from qkms_client.transport.call import Rules
from qkms_client.transport.methods import RevisionToken
from qkms_client.transport.routing import Router
from qkms_client.types import names


class ClientState:
    """Profile, rules and identity of a client."""

    def __init__(self, profile: Profile, *, revision: int = 0) -> None:
        self.profile = profile
        """The profile that the client was created from."""
        self.principal: str = profile.principal()
        """The identity in the profile's certificate."""
        self._rules = Rules(
            router=Router(profile.endpoints),
            token=RevisionToken(revision),
            spread=random.Random(),  # noqa: S311  (spreads retries over time, protects nothing)
            timeout=profile.timeout_s,
            attempt_timeout=profile.attempt_timeout_s,
        )

    def __reduce__(self) -> tuple[object, ...]:
        """Pickles the client as a new one with the same profile and revision, for example for a process pool."""
        return partial(type(self), revision=self.revision), (self.profile,)

    @property
    def revision(self) -> int:
        """The highest ledger revision seen; pass it to another client to continue from there."""
        return self._rules.token.revision

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The ids of the nodes in the profile."""
        return self._rules.router.endpoints

    def _check_node(self, node: str | None) -> str | None:
        if node is not None and node not in self.profile.endpoints:
            raise ProfileInvalid(f"endpoints: {node} is not among {', '.join(self.endpoints)}")
        return node


def new_request_id(given: str | UUID | None) -> str:
    """The caller's request_id in canonical form, or a new one. Raises ValueError."""
    return names.request_id(given if given is not None else uuid4())
