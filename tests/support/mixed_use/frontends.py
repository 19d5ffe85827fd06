"""Callers of a simulated node. The SDK has the simulated transport; transit and KMIP skip sockets and TLS."""

import hashlib
import json
import re
import shutil
from base64 import b64encode
from dataclasses import dataclass

from protocols.kmip_requests import fields, read
from qkms.pki.identifiers import split_certificates
from qkms.tls import Chain
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.pki import END, issue, issue_new
from qkms_client import AsyncClient, Profile
from qkms_node.api.caller import Caller
from qkms_node.frontends.http import Request
from qkms_node.frontends.kmip.api import KmipApi
from qkms_node.frontends.kmip.objects import Objects
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import decode, encode, structure
from qkms_node.frontends.vault.api import VaultApi

NODE = "node-1"


class Refused(Exception):
    """A refusal by transit or KMIP. `reason`: the code at the end of its message, if it has one."""

    @property
    def reason(self):
        return "".join(re.findall(r"\(([A-Z_]+)\)$", str(self)))


@dataclass(eq=False)
class Certificate:
    """A client certificate, with the SDK that presents it."""

    principal: str
    pem: bytes
    chain: Chain
    sdk: AsyncClient
    is_revoked: bool = False


def encoded(data):
    return b64encode(data).decode()


class Frontends:
    def __init__(self, sim):
        self._folder = sim.runtime.folder
        self._host = sim.hosts[NODE]
        listeners = self._host.node._listeners
        self._screen = listeners.api.screen
        self._vault = VaultApi(listeners.api, listeners._read_vault_status)
        self._kmip = KmipApi(Objects(listeners.api))
        self._issued = 0

    def issue(self, identity):
        """Returns a new certificate, which begins a lineage. The operator shares its one with other tests."""
        self._issued += 1
        files = issue(identity) if identity == OPERATOR else issue_new(identity)
        paths = (files.certificate, files.private_key)
        own = [shutil.copy(path, self._folder / f"{self._issued}{path.suffix}") for path in paths]
        profile = Profile({NODE: get_member(NODE).rpc_address}, files.ca, *own, pin_endpoints=True)
        pem = files.certificate.read_bytes()
        chain = Chain(tuple(split_certificates(pem + files.ca.read_bytes())), END.timestamp())
        return Certificate(identity.uri, pem, chain, AsyncClient(profile))

    async def call_vault(self, certificate, token, method, path, body):
        """Returns `data` or `auth`. Raises Refused."""

        async def serve():
            async def receive_body(_):
                return content

            peer = self._connect("vault", certificate)
            headers = {"x-vault-token": token} if token else {}
            chain = certificate and certificate.chain
            request = Request(method, f"/v1/{path}", query, headers, b"", peer, f"/v1/{path}", chain, receive_body)
            caller = await self._vault.authenticate(request)
            request.body = content
            return await self._vault.serve(caller, request)

        query, content = (body, b"") if method == "GET" else ({}, json.dumps(body).encode())
        response = await self._host.process.spawn(serve())
        result = json.loads(response.body or b"{}")
        if response.status == 404 and result.get("errors") == []:
            return {}
        if response.status >= 400:
            raise Refused(f"{response.status} {' '.join(result.get('errors') or [str(result)])}")
        return result.get("auth") or result.get("data") or {}

    async def call_kmip(self, certificate, operation, **payload):
        """Returns the response's payload. Raises Refused."""

        async def serve():
            return await self._kmip.respond(self._connect("kmip", certificate), encode(message))

        version = {"protocol_version_major": 1, "protocol_version_minor": 4}
        item = {"operation": operation, "request_payload": payload}
        message = structure(
            Tag.REQUEST_MESSAGE, fields(request_header={"protocol_version": version}, batch_item=item)
        )
        result = decode(await self._host.process.spawn(serve())).get(Tag.BATCH_ITEM)
        if read(result, Tag.RESULT_REASON):
            raise Refused(read(result, Tag.RESULT_MESSAGE))
        return result.get(Tag.RESPONSE_PAYLOAD)

    def _connect(self, listener, certificate):
        """Does what a listener does after the handshake."""
        if certificate is None:
            return Caller(listener, problem="there is no client certificate")
        chain = certificate.chain
        issuer = hashlib.sha256(chain.anchor).hexdigest()
        caller = Caller(listener, certificate.principal, expires_s=chain.expires, issuer=issuer)
        return self._screen.check(self._screen.identify(caller, chain))
