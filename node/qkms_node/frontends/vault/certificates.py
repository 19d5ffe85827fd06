"""`keys/NAME/csr` and `set-certificate`: gets a signing key certified, and keeps the certificates with it."""

from qkms_node.api.handlers.transit_keys import PemRequest
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.key_types import name_type
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import NAME, WRITE, Route, VaultRequest


async def sign_request(call: VaultRequest) -> Envelope:
    """Signs a request with the subject and extensions of the given one."""
    return _respond(call, "csr", *await call.call(call.api.transit_keys.sign_request, _read(call, "csr")))


async def set_chain(call: VaultRequest) -> Envelope:
    """Stores a chain whose first certificate is for the key."""
    chain, algorithm = await call.call(call.api.transit_keys.set_chain, _read(call, "certificate_chain"))
    return _respond(call, "certificate-chain", f"{chain}\n", algorithm)


def _read(call: VaultRequest, field: str) -> PemRequest:
    return PemRequest(call.key_name, fields.number(call.body, "version"), fields.text(call.body, field))


def _respond(call: VaultRequest, field: str, pem: str, algorithm: str) -> Envelope:
    return Envelope({"name": fields.text(call.body, "name"), "type": name_type(algorithm), field: pem})


ROUTES = (
    Route(WRITE, f"transit/keys/{NAME}/csr", sign_request, "csr version"),
    Route(
        WRITE,
        f"transit/keys/{NAME}/set-certificate",
        set_chain,
        "certificate_chain version",
        notes={"certificate_chain": "up to 32 KiB; only the public key of the first certificate is checked"},
    ),
)
