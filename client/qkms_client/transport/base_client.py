"""What `Client` and `AsyncClient` have in common."""

import logging
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import UUID, uuid4

from qkms.approvals import LIFETIME_S
from qkms.fs.awaiting import require_plain
from qkms_client.errors import ProfileInvalid
from qkms_client.profile import Profile, reload_profile
from qkms_client.transport.calls.approval_wait import ApprovalWait
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.calls.following import Follower
from qkms_client.transport.calls.stall import Stalls
from qkms_client.transport.identity.credentials import CHECK_INTERVAL_S, BaseCredentials, Credentials
from qkms_client.transport.identity.login import LoginCredentials
from qkms_client.transport.members.directory import Directory
from qkms_client.transport.members.home import Home
from qkms_client.transport.members.member_file import MemberFile, dump_members, load_members
from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import Router
from qkms_client.transport.methods import RevisionToken
from qkms_client.types import names

log = logging.getLogger(__name__)

_CONNECTION = ("ca", "certificate", "private_key", "proxy", "renew", "login")


class BaseClient:
    """The base of both clients, which keeps the profile, the identity and the state that their calls share."""

    def __init__(self, profile: Profile, *, revision: int = 0) -> None:
        self.profile = profile
        """The profile in effect. If it came from a file, it follows the file's changes."""
        self._shared = SharedState(
            router=Router(Nodes({})),
            token=RevisionToken(revision),
            spread=random.Random(),  # noqa: S311  (spreads retries over time, protects nothing)
            timeout=profile.timeout_s,
            attempt_timeout=profile.attempt_timeout_s,
        )
        self._earlier_principal = ""
        self._use_credentials(profile)
        self._reread_at = float("-inf")
        self._profile_problem = ""
        self._use_endpoints()
        self._attach_credentials()
        self._batch_shared = replace(self._shared, latencies=None, is_batch=True)

    def __reduce__(self) -> tuple[object, ...]:
        """Pickles the client as a new one that knows as much, for example for a process pool."""
        directory = self._shared.directory
        known = self.history, dump_members(directory) if directory and self.profile.endpoints else None
        return partial(type(self), revision=self.revision), (self.profile,), known

    def __setstate__(self, known: tuple[int, dict[str, Any] | None]) -> None:
        self._shared.token.history, members = known
        if self._shared.directory is not None and members is not None:
            load_members(self._shared.directory, members)

    def wait_for_approvals(self, announce: Callable[[str], object], *, timeout: float = LIFETIME_S) -> None:
        """Makes this client's calls wait for a second person, instead of raising ApprovalRequired at once.

        Args:
            announce: Gets the id of each request that waits. Pass that id on to an approver.
            timeout: How many seconds a call waits, besides its own time limit.
        """
        require_plain("announce", announce)
        self._shared.begin_wait = partial(ApprovalWait, announce, timeout)

    @property
    def principal(self) -> str:
        """The identity in the client's certificate. With a login, AsyncClient knows it after its first call."""
        login = self._shared.login
        if login is not None and login.identity is None and self._earlier_principal:
            return self._earlier_principal  # the profile has changed in the background since the last call
        return self._credentials.principal

    @property
    def revision(self) -> int:
        """The highest ledger revision seen; pass it to another client to continue from there."""
        return self._shared.token.revision

    @property
    def history(self) -> int:
        """The newest history seen. It grows with a restore or `continue-alone`: drop what you have cached then."""
        return self._shared.token.history

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The ids of the nodes in the profile, or from the last login. `list_nodes` also has the other members."""
        directory = self._shared.directory
        return tuple(self.profile.endpoints or (sorted(directory.configured) if directory else ()))

    @property
    def addresses(self) -> dict[str, str]:
        """The address of each node in the profile, and of the other members known so far."""
        return dict(self._shared.nodes.addresses)

    def _check_node(self, node: str | None) -> str | None:
        """Raises ProfileInvalid for a node that a pinned profile lacks. Otherwise the call looks for it."""
        if node is not None and self.profile.pin_endpoints and node not in self.profile.endpoints:
            raise ProfileInvalid(f"endpoints: {node} is not among {', '.join(self.endpoints)}")
        return node

    def _look_for_changes(self, now: float) -> None:
        """Looks for changed files. With other credentials, no node keeps its ports."""
        credentials = self._credentials
        if now >= self._reread_at:
            self._reread_at = now + CHECK_INTERVAL_S
            self._reread_profile()
            self._reread_members()
        if self._credentials.renewed(now, self._select_signers) or self._credentials is not credentials:
            if self._follower is not None:
                self._follower.forget_denial()
            self._forget_ports()

    def _forget_ports(self) -> None:
        for node in self._shared.nodes:
            node.forget_ports()

    def _select_signers(self) -> Profile:
        """The profile with every node that may renew its certificate, the preferred ones first."""
        addresses = self._shared.nodes.addresses
        ordered = (*self._shared.router.endpoints, *addresses)
        signers = {name: addresses[name] for name in ordered if not self._shared.is_witness(name)}
        return replace(self.profile, endpoints=signers or self.profile.endpoints)

    def _reread_members(self) -> None:
        """Takes the members that another process has saved, if no node serves and this client has learned none.

        A forked worker that was idle until its only node stopped has had no chance to ask for them.
        """
        directory = self._shared.directory
        if self._member_file and directory and not directory.members and self._shared.router.is_lost:
            self._member_file.load()

    def _reread_profile(self) -> None:
        old = self.profile
        try:
            new = reload_profile(old)
            if new is old:
                return
            changed = any(getattr(old, field) != getattr(new, field) for field in _CONNECTION)
            if changed or (new.login is not None and _describe_nodes(old) != _describe_nodes(new)):
                with suppress(ProfileInvalid):  # it has not logged in yet
                    self._earlier_principal = self._credentials.principal
                self._use_credentials(new)
        except ProfileInvalid as error:
            if error.message != self._profile_problem:
                log.warning("the client keeps its earlier profile: %s", error.message)
            self._profile_problem = error.message
            return
        self.profile = new
        self._profile_problem = ""
        self._shared.timeout = new.timeout_s
        self._shared.attempt_timeout = new.attempt_timeout_s
        if _describe_nodes(old) != _describe_nodes(new):
            log.info("the profile has changed; its nodes are %s", ", ".join(new.endpoints))
            self._use_endpoints()
        self._attach_credentials()
        # In place, for batches in progress.
        vars(self._batch_shared).update(vars(self._shared), latencies=None, is_batch=True)

    def _use_credentials(self, profile: Profile) -> None:
        """Raises ProfileInvalid, and then changes nothing."""
        login = LoginCredentials(profile) if profile.login else None
        self._credentials: BaseCredentials = login or Credentials(profile)
        self._shared.login = login

    def _use_endpoints(self) -> None:
        """Forgets what is known about the nodes, and starts again from the profile's endpoints.

        They may belong to a cluster that replaces the previous one.
        """
        profile = self.profile
        shared = self._shared
        shared.router = Router(Nodes(profile.endpoints))
        shared.stalls = Stalls()
        shared.directory = None
        shared.home = Home(shared.nodes, profile.site, may_leave=profile.leave_site)
        self._follower: Follower | None = None
        self._member_file: MemberFile | None = None
        if not profile.pin_endpoints:
            shared.directory = Directory(shared.router, shared.spread, shared.home)
            self._follower = Follower(shared, shared.directory)
            if path := profile.find_members_file():
                self._member_file = MemberFile(path, shared.directory, logs_in=profile.login is not None)

    def _attach_credentials(self) -> None:
        if self._shared.login is not None:
            self._shared.login.attach(self._shared.directory, self._shared.token)

    def _draw_again(self) -> None:
        """Reseeds the client's random choices in the child of a fork.

        Otherwise all workers of a server would choose the same node, and act at the same moments.
        """
        self._shared.spread.seed()
        if self._shared.directory is not None:
            self._shared.directory.draw_again()

    @property
    def _can_follow(self) -> bool:
        """Whether the cluster is known to name its members, or the client needs them now."""
        directory = self._shared.directory
        login = self._shared.login
        is_logged_in = login is not None and login.identity is not None
        if directory is None:
            return False
        has_named = bool(directory.announced or self._shared.home.list_sites())
        return has_named or directory.was_remembered or directory.is_needed or is_logged_in


def _describe_nodes(profile: Profile) -> object:
    return (
        list(profile.endpoints.items()),
        profile.pin_endpoints,
        profile.members_file,
        profile.site,
        profile.leave_site,
    )


def new_request_id(given: str | UUID | None) -> str:
    """The caller's request_id in canonical form, or a new one. Raises ValueError."""
    return names.request_id(given if given is not None else uuid4())
