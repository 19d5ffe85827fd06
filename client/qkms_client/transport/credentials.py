"""TLS credentials that follow changes of the profile's files, and trust only nodes of the cluster.

`expiry` renews the caller's certificate. Once it has expired, the client says so without asking a node.

KMEs and services have certificates of the same CA. So before the first connection to an endpoint, the client
checks that a node serves there, and from then on trusts only the certificates of such nodes
(`qkms.tls.node_identity`). If several nodes share an address, the check may reach a different node than the
connection that follows.

gRPC binds a channel to its credentials, so changed files mean new channels. Calls
in flight finish on the old ones, which are closed after the longest call. Files
that do not match, as in the middle of a renewal, are ignored.
"""

from collections.abc import Callable
from contextlib import suppress

import grpc

from qkms.fs.pem import is_pem
from qkms.pki.pem_pair import PairInvalid, check_pair
from qkms.tls.node_identity import NoConnection, NotANode, node_certificate, require_node_id
from qkms_client.errors import ProfileInvalid
from qkms_client.profile import Profile
from qkms_client.transport.expiry import Expiry
from qkms_client.transport.renewal import complete
from qkms_client.transport.status import CertificateExpired, NotSent, Rejected

CHECK_INTERVAL_S = 1.0


class Credentials:
    """Provides credentials for new channels. Raises ProfileInvalid if the files are unusable at the start."""

    def __init__(self, profile: Profile) -> None:
        self._profile = profile
        self._stamp = profile.tls_stamp()
        self._checked_at: float | None = None
        self._expiry = Expiry(profile, renews=profile.renew)
        self._files = self._read()
        self._nodes: dict[str, None] = {}
        self._expired = False

    def probe(self, address: str, timeout: float, node: str = "") -> None:
        """Learns the certificate of the node at `address`; blocks. Raises NotSent if there is no node.

        `node`: the id that it must have; empty: any.
        """
        profile = self._profile
        if problem := self._expiry.problem:
            raise CertificateExpired(problem)
        try:
            seen = node_certificate(
                address, self._files[0], profile.certificate, profile.private_key, timeout, profile.proxy
            )
            if node:
                require_node_id(address, seen, node)
        except NoConnection as error:
            raise NotSent(str(error)) from None
        except NotANode as error:
            raise Rejected(str(error)) from None
        self._nodes[seen] = None

    def current(self) -> grpc.ChannelCredentials:
        """Credentials for a channel to any node seen so far."""
        _, certificate, private_key = self._files
        return grpc.ssl_channel_credentials("".join(self._nodes).encode(), private_key, certificate)

    def renewed(self, now: float, signers: Callable[[], Profile] | None = None) -> bool:
        """Whether to connect again: the files have changed, or the certificate expired. Checks once a second.

        `signers`: returns the profile with the nodes at which to renew the certificate.
        """
        if self._checked_at is not None and now - self._checked_at < CHECK_INTERVAL_S:
            return False
        self._checked_at = now
        self._expiry.check(signers)
        stamp = self._profile.tls_stamp()
        if stamp == self._stamp:
            expired, self._expired = self._expired, bool(self._expiry.problem)
            return self._expired and not expired
        try:
            self._files = self._read()
        except ProfileInvalid:
            return False
        self._stamp = stamp
        self._nodes = {}
        self._expired = False
        return True

    def _read(self) -> tuple[bytes, bytes, bytes]:
        try:
            files = read(self._profile)
        except ProfileInvalid:
            with suppress(OSError):
                complete(self._profile)
            files = read(self._profile)
        self._expiry.loaded(files[0], files[1])
        return files


def read(profile: Profile) -> tuple[bytes, bytes, bytes]:
    """Reads CA, certificate and key of a profile. Raises ProfileInvalid if they cannot be used together."""
    ca, certificate, private_key = profile.read_tls()
    try:
        check_pair(certificate, private_key)
    except PairInvalid as error:
        raise ProfileInvalid(f"{error.field}: {getattr(profile, error.field)} {error.problem}") from None
    if not is_pem(ca):
        raise ProfileInvalid(f"ca: {profile.ca} is not a PEM certificate; give the cluster's ca.pem")
    return ca, certificate, private_key
