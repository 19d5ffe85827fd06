"""Renews this node's own certificate before it expires, and warns if that fails.

After a third of its lifetime, if it is not valid yet, or if another CA replaces its own, the node requests a new
certificate for a new key: from its local CA, or from another node that can sign. It then replaces the files on
disk. Listeners and clients use the new certificate for their next connections; existing connections continue. When
a sixth is left (15 days of 90), log, status and health warn until the certificate is renewed.

A key on a read-only mount, or in the folder of `--secrets`, stays, and only its certificate is renewed.

Renewal needs no quorum. The node never renews its certificates for KMEs, because a KME may recognise it by that
exact certificate; it only warns of their expiry.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, datetime, timedelta

import structlog

from qkms.findings import Report, report_all
from qkms.fs.pem import read_pem
from qkms.pki.algorithms import algorithm_of_renewal
from qkms.pki.chains import der_to_pem
from qkms.pki.renewal import is_due, is_expiring, needs_new_ca, needs_notice
from qkms.sentences import Text, add_cause, list_clauses
from qkms_node.config.node import Config
from qkms_node.config.qkd import KmeSection
from qkms_node.errors import QkmsError
from qkms_node.pki import tls_files
from qkms_node.pki.ca import Issued
from qkms_node.pki.csr import make_csr, make_csr_for
from qkms_node.pki.expiry import describe_end
from qkms_node.service.enrolment.signing import Signing
from qkms_qkd.http.tls import TlsFiles

log = structlog.get_logger(__name__)

EXPIRING = "certificate-expiring"
PERIOD_S = 0.5
RETRY_MAX = timedelta(hours=1)
RETRY_MOVING = timedelta(minutes=1)
"""The pause between renewal attempts while another CA is replacing this certificate's CA. The attempts go on until
the signing nodes sign under the new CA."""
WARN_EVERY = timedelta(hours=6)

Renew = Callable[[bytes], Awaitable[Issued]]
"""Turns a certificate request (DER) into a certificate. Raises QkmsError."""


class Certificates:
    """Monitors this node's certificate files, and its CA. `renew` requests a new certificate."""

    def __init__(
        self,
        config: Config,
        renew: Renew,
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
        *,
        signing: Signing | None = None,
    ) -> None:
        self._signing = signing
        self._tls = config.tls
        self._node_id = config.node.id
        self._renew = renew
        self._now = now
        self._stamp: tls_files.Stamp | None = None
        self._begin = self._end = datetime.fromtimestamp(0, UTC)
        self._next_try = self._next_warning = self._last_step = self._begin
        self._moves = False
        self._failure = ""
        self._for_kmes = KmeCertificates(config.kmes)
        self._reload()

    @property
    def expire_ms(self) -> int:
        """Expiry time of the certificate, in milliseconds since the Unix epoch."""
        return int(self._end.timestamp() * 1000)

    @property
    def has_expired(self) -> bool:
        """Whether the certificate is known to have expired."""
        return self._stamp is not None and self._end <= self._now()

    @property
    def warnings(self) -> tuple[Report, ...]:
        """Current warnings for the operator; empty: none."""
        now = self._now()
        own = describe_expiry(f"of {self._node_id}", self._begin, self._end, now)
        of_ca = self._signing.list_warnings() if self._signing is not None else ()
        return (*report_all(EXPIRING, own and self._add_failure(own)), *of_ca, *self._for_kmes.warnings(now))

    def list_notices(self) -> list[Report]:
        """Announces a failing renewal a month ahead. Unlike `warnings`, this fails no health check."""
        period = self._begin, self._end, self._now()
        if not (self._failure and needs_notice(*period)) or is_expiring(*period):
            return []
        end = describe_end(f"the certificate of {self._node_id}", *period[1:])
        return [Report(EXPIRING, self._add_failure(end))]

    def _add_failure(self, end: str) -> str:
        why = add_cause("its renewal fails", self._failure)
        return Text(*list_clauses(end), *list_clauses(why), message=f"{end}; {why}") if self._failure else end

    @property
    def signs(self) -> bool:
        """Whether this node can sign certificates now."""
        return self._signing is not None and self._signing.find_authority() is not None

    def find_intermediate(self) -> str:
        """See `Signing.find_intermediate`."""
        return "" if self._signing is None else self._signing.find_intermediate()

    def describe_root_key(self) -> str:
        """See `NodeCa.describe_root_key`."""
        return "" if self._signing is None else self._signing.describe_root_key()

    async def run(self) -> None:
        """Runs forever."""
        while True:
            await self.step()
            await asyncio.sleep(PERIOD_S)

    async def step(self) -> None:
        """Reloads the files, renews the certificate if due, and logs warnings."""
        self._reload()
        now = self._now()
        if now < self._last_step:  # the clock was set back
            self._next_try = self._next_warning = now
        self._last_step = now
        lifetime = self._end - self._begin
        if (self._moves or is_due(self._begin, self._end, now)) and now >= self._next_try:
            due = is_due(self._begin, self._end, now)
            self._next_try = now + min(RETRY_MAX if due else RETRY_MOVING, lifetime / 50)
            await self._replace(only_if_moved=not due)
        for warning in self.warnings if now >= self._next_warning else ():
            self._next_warning = now + WARN_EVERY
            log.warning("certificate.expires", warning=warning)

    async def _replace(self, *, only_if_moved: bool) -> None:
        try:
            key, request = self._create_request()
            issued = await self._renew(request)
            renewed = der_to_pem(issued.certificate, *issued.chain)
            if only_if_moved and needs_new_ca(renewed, read_pem(self._tls.ca)):
                return
            if key is None:
                tls_files.replace_certificate(self._tls, renewed)
            else:
                tls_files.replace_pair(self._tls, renewed, key)
        except (QkmsError, tls_files.TlsFilesInvalid, OSError, ValueError) as error:
            failure = error.message if isinstance(error, QkmsError) else str(error)
            if failure != self._failure:
                log.warning("certificate.renewal_failed", reason=failure)
            self._failure = failure
            return
        self._failure = ""
        self._reload()
        log.info("certificate.renewed", until=self._end.isoformat())

    def _create_request(self) -> tuple[bytes | None, bytes]:
        """Returns the new key, or None if the present one stays, and the request."""
        names = self._tls.trust_domain, self._node_id
        if tls_files.keeps_key(self._tls):
            return None, make_csr_for(tls_files.read(self._tls).private_key, *names)
        return make_csr(*names, algorithm_of_renewal(read_pem(self._tls.certificate), read_pem(self._tls.ca)))

    def _reload(self) -> None:
        seen = tls_files.stamp(self._tls)
        if seen == self._stamp:
            return
        try:
            self._begin, self._end = tls_files.validity(self._tls)
            self._moves = tls_files.needs_new_ca(self._tls)
            if self._stamp is not None and seen[0] != self._stamp[0]:  # new CAs: a signing node may have one now
                self._next_try = self._now()
            self._stamp = seen
        except tls_files.TlsFilesInvalid as problem:
            self._failure = str(problem)


def describe_expiry(whose: str, begin: datetime, end: datetime, now: datetime) -> str:
    """Warns if at most a sixth of a certificate's lifetime is left, or it has not begun; otherwise empty."""
    if now < begin:
        return Text(f"the certificate {whose} is valid only from {begin:%Y-%m-%d %H:%M} UTC", "check the clocks")
    return describe_end(f"the certificate {whose}", end, now) if is_expiring(begin, end, now) else ""


class KmeCertificates:
    """Watches the expiry of the client certificates that this node has for particular KMEs."""

    def __init__(self, kmes: Sequence[KmeSection]) -> None:
        self._files = {
            kme.kme_id: TlsFiles(kme.certificate, kme.certificate, kme.private_key)
            for kme in kmes
            if kme.certificate is not None and kme.private_key is not None
        }
        self._seen: dict[str, tuple[tls_files.Stamp, datetime, datetime]] = {}

    def warnings(self, now: datetime) -> tuple[Report, ...]:
        """Warnings for those that expire soon. Unreadable files are reported by their links."""
        found = []
        for kme, files in self._files.items():
            stamp = tls_files.stamp(files)
            if kme not in self._seen or self._seen[kme][0] != stamp:
                try:
                    self._seen[kme] = stamp, *tls_files.validity(files)
                except tls_files.TlsFilesInvalid:
                    continue
            if warning := describe_expiry(f"for KME {kme}", *self._seen[kme][1:], now):
                step = f"register a new one with the KME, then replace {files.certificate}"
                found.append(Text(*list_clauses(warning), step))
        return tuple(report_all(EXPIRING, *found))
