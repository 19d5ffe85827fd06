"""Determines the principal of a caller from its certificate, whose chain TLS has verified.

Under the cluster's CA, the principal is the only SPIFFE URI among the subject alternative names, or else the
common name. A SPIFFE id is accepted only as a URI: otherwise, a CA that signs any common name could issue the
names of others. Under a listener's own `client_ca`, it is `external:NAMESPACE/NAME`, whatever the certificate
claims, so that such a CA cannot name a node or an operator. `policy` handles authorisation.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal
from urllib.parse import quote, unquote

from qkms.access_patterns import EXTERNAL
from qkms.tls import Chain
from qkms_node.errors import Unidentified
from qkms_node.ledger.access.patterns import any_matches
from qkms_qkd.http.identity import PeerCertificate, sae_id

_SPIFFE = "spiffe://"
MAX_NAME = 128

NameField = Literal["cn", "san_uri", "san_dns", "serial"]


@dataclass(frozen=True)
class ExternalNames:
    """Maps the certificates of a `client_ca` to principals: the name in `field` must match one of `allowed`."""

    namespace: str
    field: NameField
    allowed: tuple[str, ...]

    def accepts(self, principal: str) -> bool:
        """Whether `principal` is in this namespace, and its name still matches one of the allowed patterns."""
        prefix = _external_principal(self.namespace, "")
        return principal.startswith(prefix) and any_matches(self.allowed, unquote(principal.removeprefix(prefix)))


def principal(auth_context: Mapping[str, Iterable[bytes]]) -> str:
    """Returns the caller's principal from gRPC's authentication context.

    Raises Unidentified if the certificate does not name exactly one principal.
    """
    uris, names = (
        [value.decode("utf-8", "replace") for value in auth_context.get(kind, ())]
        for kind in ("peer_uri", "x509_common_name")
    )
    return _cluster_principal(uris, names)


def certificate_principal(chain: Chain, external: ExternalNames | None, *, first_name: bool = False) -> str:
    """Returns the principal of a client certificate. Raises Unidentified.

    Args:
        external: The naming rules of the `client_ca` that issued the certificate, or None for the cluster's CA.
        first_name: Whether to use the first of several common names, as grpcio does. Otherwise a common name
            counts only if it is the only one.
    """
    if external is None:
        described = _describe(chain)
        uris = [value for kind, value in described.get("subjectAltName", ()) if kind == "URI"]
        names = [value for part in described.get("subject", ()) for kind, value in part if kind == "commonName"]
        return _cluster_principal(uris, names if first_name or len(names) == 1 else ())
    name = certificate_name(chain, external.field)
    if not any_matches(external.allowed, name):
        raise _refused(f"names {name!r}, which is not among this listener's client_names")
    return _external_principal(external.namespace, name)


def psk_principal(identity: str) -> str:
    """Returns the principal of a client with a pre-shared key.

    It is an external principal, so that the file of pre-shared keys cannot name an operator.
    """
    return _external_principal("psk", identity)


def certificate_name(chain: Chain, field: NameField) -> str:
    """Returns the only common name, the first alternative name of a kind, or the serial number in upper-case hex.

    Raises Unidentified.
    """
    name = sae_id(_describe(chain), field)
    if not name or len(name) > MAX_NAME:
        raise _refused(f"does not have one name of up to {MAX_NAME} characters in the field {field}")
    return name


def _external_principal(namespace: str, name: str) -> str:
    return f"{EXTERNAL}{namespace}/{quote(name, safe='@:/')}"


def _describe(chain: Chain) -> PeerCertificate:
    try:
        return chain.described
    except OSError, ValueError:
        raise _refused("cannot be read") from None


def _cluster_principal(uris: Iterable[str], common_names: Sequence[str]) -> str:
    match sorted({uri for uri in uris if uri.startswith(_SPIFFE)}):
        case [name]:
            return name
        case []:
            return _check_common_name(common_names[0] if common_names else "")
        case names:
            raise _refused(f"names {len(names)} SPIFFE ids, {', '.join(names)}; it must have one")


def _check_common_name(name: str) -> str:
    if not name:
        raise _refused("names no principal; it needs a SPIFFE URI as subject alternative name, or one common name")
    if name.lower().startswith(_SPIFFE):
        raise _refused("has a SPIFFE id as its common name; it must be a URI among the subject alternative names")
    if name.startswith(EXTERNAL):
        raise _refused(f"has a common name that begins with {EXTERNAL}, which only clients of other CAs have")
    return name


def _refused(problem: str) -> Unidentified:
    return Unidentified(f"the caller's certificate {problem}")
