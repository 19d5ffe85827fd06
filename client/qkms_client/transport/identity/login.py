"""Credentials from logins, held in memory.

The first call logs in. After half to 70% of the certificate's lifetime the client logs in again, and uses the old
certificate until that has succeeded. Each attempt runs in a thread of its own, which shares nothing but a future;
all other state changes under the client's lock, or in its event loop. A call that needs the result polls for it
with `Pause`, which every runner and batch can perform.
"""

import copy
import logging
import random
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace

from qkms.fs.pem import PemText, read_source
from qkms_client.errors import ProfileInvalid, QkmsError, Retryable, Unavailable
from qkms_client.profile import Profile
from qkms_client.transport.flow import Flow, Pause
from qkms_client.transport.identity.credentials import BaseCredentials, read_ca
from qkms_client.transport.identity.login_attempt import MAX_ATTEMPT_S, Identity, Plan, attempt_login
from qkms_client.transport.identity.login_targets import list_targets
from qkms_client.transport.members.directory import Directory
from qkms_client.transport.methods import RevisionToken
from qkms_client.transport.process.background import start
from qkms_client.transport.process.forking import CALLS

log = logging.getLogger(__name__)

RENEW_AT = (0.5, 0.7)
"""The share of the lifetime after which the client logs in again."""
MARGIN_S = 2.0
"""A certificate counts as expired this much earlier, so that no call arrives too late."""

# The first and the longest back-off:
RETRY_S = (0.25, 5.0)
"""after a failure, while calls wait;"""
REFUSED_S = (1.0, 10.0)
"""after a refusal, which calls get meanwhile, and between logins whose certificates nodes refuse in calls;"""
RENEWAL_S = (1.0, 60.0)
"""after a failure, while the certificate is valid;"""
HANDSHAKE_S = (5.0, 3_600.0)
"""between logins on mere suspicion: a node refuses the certificate in its handshake, or no member responds."""

POLL_S = (0.002, 0.5)
"""A call that waits for a login looks again after a tenth of the attempt's age, within these limits."""
_NEVER = float("inf")
_RANDOM = random.SystemRandom()


class LoginCredentials(BaseCredentials):
    """Credentials that the client gets by logging in. Raises ProfileInvalid if the CA is unusable at the start."""

    def __init__(self, profile: Profile) -> None:
        super().__init__()
        self._profile = profile
        self._ca = read_ca(profile)
        self.identity: Identity | None = None
        self._directory: Directory | None = None
        self._token = RevisionToken()
        self._announced: tuple[Identity, Directory] | None = None
        self._renew_at = self._valid_until = _NEVER
        self._retry_at = -_NEVER
        self._attempt: Future[tuple[float, Identity | QkmsError]] | None = None
        self._attempt_began = _NEVER
        self._error: QkmsError | None = None
        self._failures = self._early_logins = 0
        self._is_early = self._was_rejected = self._must_disconnect = False
        CALLS.on_fork(self._reset_after_fork)

    @property
    def profile(self) -> Profile:
        """See BaseCredentials."""
        if self.identity is None:
            raise ProfileInvalid("this client has not logged in yet; await its login() or any other call first")
        return self.identity.profile

    @property
    def principal(self) -> str:
        """See BaseCredentials."""
        return self.profile.principal() if self.identity is None else self.identity.result.principal

    def attach(self, directory: Directory | None, token: RevisionToken) -> None:
        """Lets logins use what the client's calls know: the members, and the revision and history seen."""
        self._directory = directory
        self._token = token

    def is_valid(self, now: float) -> bool:
        """Whether the client has a certificate that has not expired."""
        return self.identity is not None and now < self._valid_until

    def renewed(self, now: float, signers: Callable[[], Profile] | None = None) -> bool:
        """See BaseCredentials."""
        self._advance(now)
        must_disconnect = self._must_disconnect
        self._must_disconnect = False
        return must_disconnect

    def log_in(self, now: float, deadline: float, refused: Identity | None = None) -> Flow[float]:
        """Waits for a valid certificate other than `refused`; returns the time. Raises QkmsError."""
        self._advance(now)
        if (
            refused is not None
            and refused is not self.identity
            and (self._wants_reconnect or self._is_reconnecting)
        ):
            self._must_disconnect = True
        while self.identity is refused or self.identity is None or now >= self._valid_until:
            if self._attempt is None and now >= self._retry_at:
                self._start(now, early=refused is not None)
            if self._attempt is not None and now < deadline:
                wait = min(max(POLL_S[0], (now - self._attempt_began) / 10), POLL_S[1], deadline - now)
            elif self._attempt is None and self._retry_at < deadline and not _is_refusal(self._error):
                wait = self._retry_at - now
            else:
                raise self._explain(now)
            self._is_early |= refused is not None
            now = (yield Pause(wait)).time
            self._advance(now)
        return now

    def has_changed(self, now: float, changes: int) -> bool:
        """Whether a connection has been replaced since `changes`. Keeps renewals going while no call is made."""
        self._advance(now)
        return self.changes != changes

    def update_directory(self) -> None:
        """Passes on the members that the last login has named."""
        identity = self.identity
        directory = self._directory
        if identity and directory and self._announced != (identity, directory):
            self._announced = identity, directory
            if not self._profile.endpoints:
                directory.configure(identity.profile.endpoints, identity.revision)
            directory.record_members(identity.members, identity.revision, identity.cluster_id)

    def look_for_members(self) -> None:
        """Logs in again soon: no known member responds, and the login's address may lead to new ones."""
        self._was_rejected = True

    def _read_pem(self) -> tuple[bytes, bytes, PemText]:
        profile = self.profile
        self._ca = _reread_ca(self._profile, self._ca)
        return self._ca, read_source(profile.certificate), PemText(read_source(profile.private_key))

    def _record_rejection(self) -> None:
        """Notes that a node has refused the certificate, so that the client logs in again.

        The certificate may have expired while the machine slept, or its CA may have been replaced.
        """
        self._was_rejected = True

    def _advance(self, now: float) -> None:
        """Takes the result of an attempt, and starts a renewal if one is due."""
        if (attempt := self._attempt) is not None:
            if attempt.done():
                self._finish(*attempt.result(), now)
            elif now >= self._attempt_began + 2 * MAX_ATTEMPT_S:
                self._finish(now, Unavailable("the source of the token or the resolver hangs"), now)
        elif self._renew_at <= now < self._valid_until:
            self._start(now, early=False)
        elif self._was_rejected and self.identity is not None and now >= self._retry_at:
            self._was_rejected = False
            if now >= self.identity.begun + _back_off(HANDSHAKE_S, self._early_logins + 1):
                self._start(now, early=True)

    def _start(self, now: float, *, early: bool) -> None:
        """Starts an attempt to log in.

        It is `early` if no renewal is due, but a node has refused the certificate or no known member responds.
        """
        profile = self._profile
        directory = self._directory
        token = self._token
        assert profile.login is not None
        targets = list_targets(profile.login.addresses, directory, _RANDOM)
        plan = Plan(self._ca, targets, directory.cluster_id if directory else "", token.revision, token.history)
        self._attempt = Future()
        self._attempt_began = now
        self._is_early = early
        self._launch(plan, limit_attempt(profile.attempt_timeout_s, self._failures), self._attempt)

    def _launch(self, plan: Plan, timeout_s: float, attempt: Future[tuple[float, Identity | QkmsError]]) -> None:
        profile = self._profile

        def run() -> None:
            outcome: Identity | QkmsError
            try:
                outcome = attempt_login(profile, replace(plan, ca=_reread_ca(profile, plan.ca)), timeout_s)
            except QkmsError as error:
                outcome = copy.copy(error)  # without the traceback, whose frames hold the token
            except Exception as error:
                outcome = QkmsError(f"the login failed with {type(error).__name__}")
            attempt.set_result((time.monotonic(), outcome))

        if not start("qkms-login", run):
            run()

    def _finish(self, ended: float, outcome: Identity | QkmsError, now: float) -> None:
        self._attempt = None
        if isinstance(outcome, QkmsError):
            self._record_failure(ended, outcome)
            return
        old = self.identity
        result = outcome.result
        if old is not None and (self._is_early or now >= self._valid_until):
            self._must_disconnect = True
        elif old is not None:
            self._wants_reconnect = True
        self._early_logins = self._early_logins + 1 if self._is_early else 0
        self._retry_at = ended + _back_off(REFUSED_S, self._early_logins) if self._is_early else ended
        self.identity = outcome
        self._error = None
        self._failures = 0
        self._was_rejected = False
        self.changes += 1
        self.update_directory()
        self._valid_until = outcome.begun + outcome.lifetime - min(MARGIN_S, outcome.lifetime / 10)
        self._draw_renewal()
        log.info("logged in as %s with a token of the issuer %s", result.principal, result.issuer_id)
        if now >= self._valid_until:  # not used for a long time
            self._retry_at = max(self._retry_at, ended + RETRY_S[0])

    def _record_failure(self, ended: float, error: QkmsError) -> None:
        self._failures += 1
        self._retry_at = ended + draw_delay(error, self._failures)
        if self.identity is not None and ended < self._valid_until:
            wait = min(_back_off(RENEWAL_S, self._failures), (self._valid_until - ended) / 2)
            if not self._is_early:  # after an outage, every client would log in, and replace its connections
                self._renew_at = max(self._retry_at, ended + wait)
            if self._error is None or self._error.reason != error.reason:
                end = f"{self.identity.result.expire_time:%Y-%m-%d %H:%M:%S} UTC"
                log.warning("cannot log in again, and the certificate expires on %s: %s", end, error)
        self._error = error

    def _explain(self, now: float) -> QkmsError:
        """Returns the error for a call that got no certificate.

        It is a new object each time, because each call writes its request id into it.
        """
        assert self._profile.login is not None
        error = copy.copy(self._error)
        if error is not None and _is_refusal(error) and self._attempt is None:
            return error
        if error is None or _is_refusal(error):
            error = Unavailable(f"no new certificate from {', '.join(self._profile.login.addresses)} in time")
        return type(error)(f"cannot log in: {error.message}", retry_after=max(0.0, self._retry_at - now) or None)

    def _draw_renewal(self) -> None:
        if self.identity is not None:
            self._renew_at = self.identity.begun + self.identity.lifetime * _RANDOM.uniform(*RENEW_AT)

    def _reset_after_fork(self) -> None:
        """The child keeps the certificate. The thread of an attempt is gone."""
        self._attempt = None
        self._is_reconnecting = False
        self._draw_renewal()


def limit_attempt(first_s: float, failures: int) -> float:
    """Returns the time limit for one address, which doubles after each of the first two failures.

    With a fixed limit, a node that is slow under many logins would keep working for clients that have given up.
    """
    return min(first_s * 2.0 ** min(failures, 2), MAX_ATTEMPT_S)


def draw_delay(error: QkmsError, failures: int) -> float:
    """Seconds from the last of `failures` attempts in a row to the next."""
    asked = min(error.retry_after or 0.0, RENEWAL_S[1]) * _RANDOM.uniform(1, 1.5)
    return max(asked, _back_off(REFUSED_S if _is_refusal(error) else RETRY_S, failures))


def _reread_ca(profile: Profile, known: bytes) -> bytes:
    """The file may change, and may be missing while it does."""
    try:
        return read_ca(profile)
    except ProfileInvalid:
        return known


def _is_refusal(error: QkmsError | None) -> bool:
    return error is not None and not isinstance(error, Retryable)


def _back_off(limits: tuple[float, float], count: int) -> float:
    """Seconds to wait after the `count`th failure in a row."""
    first, longest = limits
    return min(longest, first * 2.0 ** min(count - 1, 16)) * _RANDOM.uniform(0.5, 1)
