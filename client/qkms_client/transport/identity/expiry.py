"""Follows the lifetime of a profile's certificate while a client runs: renews it in time, or warns.

A client checks it when it makes calls. The renewal runs in a thread of its own, so no call waits for it.
"""

import logging
import threading
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from qkms.pki.renewal import FOREIGN_ADVICE, is_due, is_expiring, is_foreign, needs_new_ca, validity
from qkms_client.errors import ProfileInvalid, QkmsError
from qkms_client.profile import Profile
from qkms_client.transport.identity.renewal import expired, renew
from qkms_client.transport.process.forking import CALLS

log = logging.getLogger(__name__)

RETRY_MAX = timedelta(hours=1)


class Expiry:
    """The certificate that a client uses. `renews`: the client may replace its files."""

    def __init__(self, profile: Profile, *, renews: bool) -> None:
        self._profile = profile
        self._renews = renews
        self._begin = self._end = datetime.max.replace(tzinfo=UTC)
        self._changes_ca = self._is_foreign = False
        self._next_try = datetime.min.replace(tzinfo=UTC)
        self._thread: threading.Thread | None = None
        self._reported = ""
        CALLS.on_fork(self._forget_thread)

    def _forget_thread(self) -> None:
        """After a fork without hooks, the parent's thread would seem to be alive forever."""
        self._thread = None

    def loaded(self, ca: bytes, certificate: bytes) -> None:
        """Records the valid files (PEM) that the client has loaded."""
        self._begin, self._end = validity(certificate)
        self._changes_ca = needs_new_ca(certificate, ca)
        self._is_foreign = is_foreign(certificate, ca)

    @property
    def problem(self) -> str:
        """The error message if the certificate has expired; else empty."""
        return expired(self._profile, self._end, is_foreign=self._is_foreign)

    def check(self, signers: Callable[[], Profile] | None = None) -> None:
        """Starts a renewal if one is due; otherwise warns if the certificate expires soon."""
        now = datetime.now(UTC)
        if (
            now < self._next_try <= now + RETRY_MAX  # later, if the clock was set back since
            or not self._begin <= now < self._end  # no node accepts it then
            or not (self._changes_ca or is_due(self._begin, self._end, now))
        ):
            return
        if self._thread is not None and self._thread.is_alive():
            return
        self._next_try = now + min(RETRY_MAX, (self._end - self._begin) / 50)
        if self._is_foreign or not self._renews:
            self._warn(FOREIGN_ADVICE if self._is_foreign else "renew it")
            return
        profile = self._profile if signers is None else signers()
        # A job that ends at once must complete its renewal. By default, a daemon's thread would be one too.
        self._thread = threading.Thread(target=self._renew, args=(profile,), name="qkms-renewal", daemon=False)
        self._thread.start()

    def _renew(self, profile: Profile) -> None:
        try:
            renew(profile, only_if_needed=True)
        except ProfileInvalid as error:
            self._warn(f"it cannot be renewed: {error.message}", at_once=True)
        except QkmsError as error:
            self._warn(f"it cannot be renewed: {error.message}")

    def _warn(self, problem: str, *, at_once: bool = False) -> None:
        """Logs each problem once, when a sixth of the lifetime is left or `at_once`."""
        if problem != self._reported and (at_once or is_expiring(self._begin, self._end, datetime.now(UTC))):
            self._reported = problem
            log.warning(
                "your certificate %s expires on %s UTC; %s",
                self._profile.certificate,
                f"{self._end:%Y-%m-%d %H:%M}",
                problem,
            )
