"""Parses untrusted input of a node that joins: its token, certificates, and the shared configuration. Pure.

Unreadable input raises JoinFailed with a message that names its source.
"""

import re
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from qkms.base64_text import decode_url_safe
from qkms.crypto.unreadable import UNREADABLE
from qkms.pki.algorithms import CLASSICAL_KEY, is_weakened
from qkms.pki.chains import find_issuers, leads_to, to_pem
from qkms.pki.leaf import list_uris
from qkms_node.config.sections import ClusterSection, Member

TOKEN_BYTES = 32


class JoinFailed(Exception):
    """The node has not joined; the message says why and what to do."""

    code = "JOIN_FAILED"


@dataclass(frozen=True)
class SharedConfig:
    """The configuration that the cluster hands out, its section [cluster], and the new node there."""

    table: dict[str, Any]
    cluster: ClusterSection
    me: Member


def parse_token(token: str) -> tuple[str, bytes]:
    """Splits `{node_id}.{base64url}` into the node id and the 32 bytes. Raises JoinFailed."""
    node_id, _, text = token.strip().rpartition(".")
    try:
        secret = decode_url_safe(text)
    except ValueError:
        secret = b""
    if not node_id or len(secret) != TOKEN_BYTES:
        raise JoinFailed("--token: not a valid token; copy all of it, as printed by qkms cluster add")
    return node_id, secret


def find_trusted_ca(server: str, presented: Sequence[bytes], fingerprint: str) -> tuple[bytes, str]:
    """Finds the CA with this fingerprint among the certificates (DER) that the server presents, its own first.
    Returns the CA (PEM) and the trust domain of the server, which must be a node. Raises JoinFailed.
    """
    wanted = fingerprint.replace(":", "").strip().lower()
    if len(wanted) != 64:
        raise JoinFailed(
            "--ca-fingerprint: must be SHA-256, 64 hexadecimal digits, as printed by qkms cluster add"
        )
    try:
        certificates = [x509.load_der_x509_certificate(der) for der in presented]
    except UNREADABLE as error:
        raise JoinFailed(
            f"{server} presents an unreadable certificate ({type(error).__name__}); nothing was sent to it"
        ) from None
    for certificate in certificates:
        if certificate.fingerprint(hashes.SHA256()).hex() == wanted:
            pem = certificate.public_bytes(serialization.Encoding.PEM)
            return pem, _trust_domain(server, certificates, certificate)
    raise JoinFailed(
        f"{server} presents no CA with this fingerprint: it belongs to another cluster, or the connection is "
        "being intercepted. Nothing was sent to it"
    )


def verify_issued(server: str, certificate: bytes, ca: bytes, chain: Sequence[bytes] = ()) -> bytes:
    """Converts a certificate and its chain from DER to PEM, if they lead to a CA (PEM). Raises JoinFailed."""
    try:
        issued = [x509.load_der_x509_certificate(der) for der in (certificate, *chain)]
        is_signed = leads_to(issued, x509.load_pem_x509_certificates(ca))
        pem = to_pem(issued)
    except UNREADABLE:
        is_signed = False
    if not is_signed:
        raise JoinFailed(
            f"{server} returned no certificate signed by the cluster's CA; no file was replaced; run the same "
            "command again, or join at another node"
        )
    return pem


def verify_bundle(server: str, bundle: bytes, ca: bytes) -> bytes:
    """Returns the CAs (PEM) that a server sent, if the operator's `ca` is or is under one. Raises JoinFailed."""
    try:
        named = x509.load_pem_x509_certificate(ca)
        trusted = x509.load_pem_x509_certificates(bundle)
        known = named in trusted or leads_to([named], trusted)
    except UNREADABLE:
        known = False
    if not known:
        raise JoinFailed(f"{server} does not name the CA with this fingerprint among those of the cluster")
    return bundle


def parse_shared_config(server: str, shared: str, node_id: str) -> SharedConfig:
    """Parses the shared configuration (TOML), and finds this node in it. Raises JoinFailed."""
    try:
        table = tomllib.loads(shared)
        cluster = msgspec.convert(table["cluster"], ClusterSection)
        [me] = [member for member in cluster.members if member.id == node_id]
        return SharedConfig(table, cluster, me)
    except (msgspec.MsgspecError, ValueError, KeyError, TypeError, RecursionError) as error:
        raise JoinFailed(
            f"{server} sent a shared configuration that is unreadable or lacks {node_id} "
            f"({type(error).__name__}); use a release of qkms-node that is compatible with the cluster's"
        ) from None


def _trust_domain(server: str, presented: Sequence[x509.Certificate], ca: x509.Certificate) -> str:
    """Returns the host part of the server's SPIFFE id. Raises JoinFailed if it is not a node under the CA."""
    try:
        if is_weakened([presented[0], *find_issuers(presented[0], [ca, *presented[1:]])]):
            raise JoinFailed(f"the certificate of {server} {CLASSICAL_KEY}; nothing was sent to it")
        [uri] = list_uris(presented[0]) if leads_to(presented, [ca]) else [""]
    except UNREADABLE:
        uri = ""
    match = re.fullmatch(r"spiffe://([^/]+)/node/[^/]+", uri)
    if match is None:
        raise JoinFailed(
            f"{server} is not a node of this cluster; nothing was sent to it. If its certificate has changed "
            "since this command was printed, run `qkms cluster add` again"
        )
    return match[1]
