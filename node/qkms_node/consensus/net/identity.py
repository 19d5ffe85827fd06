"""Authenticates the peer of a connection between members, with mutual TLS 1.3.

The peer's certificate must chain to the cluster's CA and contain exactly one URI name `spiffe://<trust
domain>/node/<id>`. The id that the peer claims in its first frame must match it. Host names are not checked:
members are known by id, and an address may belong to a proxy.
"""

import re
import ssl
import time
from collections.abc import Callable
from typing import Any

from qkms.programs.pem import load_tls
from qkms_node.consensus.model.settings import Tls
from qkms_node.ledger.cluster_version import SUPPORTED
from qkms_node.tls_files import TlsFilesInvalid, check_pair, stamp

# ALPN names of the versions that a member supports (`ledger.cluster_version`), the newest first. The two ends of a
# connection thereby agree on the newest that both support. Nodes of version 1 offer no name.
_ALPN = "qkms-raft/"
PROTOCOLS = [f"{_ALPN}{version}" for version in range(SUPPORTED, 1, -1)]
_NODE_PATH = re.compile(r"/node/([a-z0-9][a-z0-9._-]*)")


class PeerRefused(Exception):
    """The peer is not the expected member; the connection is closed."""

    code = "PEER_REFUSED"


def server_context(tls: Tls) -> ssl.SSLContext:
    """Context for accepted connections. Raises OSError or ssl.SSLError if the PEM files are unusable."""
    return _context(ssl.PROTOCOL_TLS_SERVER, tls)


def client_context(tls: Tls) -> ssl.SSLContext:
    """Context for dialled connections. Raises OSError or ssl.SSLError if the PEM files are unusable."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, tls)


class Contexts:
    """Both contexts, reloaded when the PEM files change, so that the next connection uses a renewed certificate.

    Files that do not match, as in the middle of a renewal, leave the contexts unchanged.
    """

    def __init__(self, tls: Tls, report: Callable[..., None]) -> None:
        self._tls = tls
        self._report = report
        self._stamp = stamp(tls)
        self._server, self._client = server_context(tls), client_context(tls)

    def server(self) -> ssl.SSLContext:
        """Context for the next accepted connection."""
        self._look()
        return self._server

    def client(self) -> ssl.SSLContext:
        """Context for the next dialled connection."""
        self._look()
        return self._client

    def _look(self) -> None:
        now = stamp(self._tls)
        if now == self._stamp:
            return
        self._stamp = now
        try:
            check_pair(self._tls)
            self._server, self._client = server_context(self._tls), client_context(self._tls)
        except (TlsFilesInvalid, OSError, ssl.SSLError) as problem:
            self._report("consensus.certificate_unusable", problem=str(problem))
        else:
            self._report("consensus.certificate_reloaded")


def _context(protocol: int, tls: Tls) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    load_tls(context, tls.ca, tls.certificate, tls.private_key)
    context.set_alpn_protocols(PROTOCOLS)
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        # Tickets would let a session outlive the certificate that authenticated it.
        context.num_tickets = 0
    return context


def peer_id(connection: ssl.SSLObject, trust_domain: str) -> str:
    """Returns the member id from the certificate after the handshake. Raises PeerRefused."""
    certificate: dict[str, Any] = connection.getpeercert() or {}
    names: tuple[tuple[str, str], ...] = certificate.get("subjectAltName", ())
    return node_id([value for kind, value in names if kind == "URI"], trust_domain)


def common_version(connection: ssl.SSLObject) -> int:
    """Returns the newest version that both ends support, after the handshake."""
    agreed = connection.selected_alpn_protocol()
    return int(agreed.removeprefix(_ALPN)) if agreed else 1


def seconds_left(connection: ssl.SSLObject) -> float:
    """Returns the time until the peer's certificate expires, after the handshake."""
    certificate: dict[str, Any] = connection.getpeercert() or {}
    return ssl.cert_time_to_seconds(certificate["notAfter"]) - time.time()


def node_id(uris: list[str], trust_domain: str) -> str:
    """Returns the member id from a certificate's URI names. Raises PeerRefused.

    A certificate with several identities is refused, because it could act as more than one member.
    """
    if len(uris) != 1:
        raise PeerRefused(f"the certificate has {len(uris)} URI names; a member's has exactly one")
    prefix = f"spiffe://{trust_domain}"
    match = _NODE_PATH.fullmatch(uris[0].removeprefix(prefix)) if uris[0].startswith(prefix) else None
    if match is None:
        raise PeerRefused(f"the certificate names {uris[0]}, not {prefix}/node/<id>")
    return match[1]


def require_member(found: str, members: frozenset[str], self_id: str, dialled: str | None) -> None:
    """Raises PeerRefused unless `found` is another member and, on a dialled connection, the one dialled."""
    if found == self_id or found not in members:
        raise PeerRefused(f"{found} is not one of the other members ({', '.join(sorted(members))})")
    if dialled is not None and found != dialled:
        raise PeerRefused(f"dialled {dialled} but reached {found}; check the members' addresses")
