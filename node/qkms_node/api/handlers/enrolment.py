"""Implements EnrolService: translates between protocol messages and the enrolment use cases.

The same handlers serve the enrolment listener, whose callers have no certificate yet,
and the main listener, where nodes forward requests and renew their certificates.
"""

from qkms.key_ids import is_basic
from qkms.v1 import enrol_pb2 as pb
from qkms_node.api.caller import ANONYMOUS, Caller
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.operations import Handlers, read, write
from qkms_node.audit.trail import Trail, trail
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.pki.csr import node_uri
from qkms_node.service.certificates.inventory import Inventory
from qkms_node.service.cluster.endpoints import Endpoints
from qkms_node.service.enrolment.issuing import Application, Enrolment
from qkms_node.service.enrolment.shared_config import SharedConfig
from qkms_node.service.enrolment.signing import ACTION
from qkms_node.service.ledger.freshness import STALE_OK, Consistency, Level
from qkms_node.service.logins.certificates import LoginApplication, LoginCertificates


class EnrolHandlers(Handlers):
    """The operations of qkms.v1.EnrolService."""

    SERVICE = "EnrolService"
    ADMINISTERS = True

    def __init__(
        self,
        config: Config,
        enrolment: Enrolment,
        logins: LoginCertificates,
        endpoints: Endpoints,
        shared: SharedConfig,
        inventory: Inventory,
        headers: Headers,
    ) -> None:
        self._cluster_id = config.cluster.id
        self._logins = logins
        self._endpoints = endpoints
        self._enrolment = enrolment
        self._shared = shared
        self._inventory = inventory
        self._headers = headers
        self._nodes = node_uri(config.tls.trust_domain, "")

    @write()
    async def Enrol(self, caller: Caller, request: pb.EnrolRequest) -> pb.EnrolResponse:
        node_id = fields.node_id("node_id", request.node_id)
        # Use the same principal whether or not a node forwarded the request: it belongs to the token's holder.
        identity = mutation_request(f"join:{node_id}", request)
        application = Application(
            identity.request_id,
            node_id,
            fields.sized("token", request.token, 32),
            request.csr,
            request.accepts_chain,
        )
        # Do not forward a request that another node has forwarded.
        forward = not caller.principal.startswith(self._nodes)
        issued, replayed = await self._enrolment.enrol(identity, application, forward=forward)
        self._inventory.note_issue([issued.certificate, *issued.chain])
        return pb.EnrolResponse(
            header=self._headers.make(),
            certificate=issued.certificate,
            chain=issued.chain,
            ca_certificate=self._enrolment.ca_pem(),
            shared_config=self._shared.render_shared(),
            inherited_config=self._shared.render_inherited(node_id),
            replayed=replayed,
        )

    @read("auth.login")
    async def Login(self, caller: Caller, request: pb.LoginRequest) -> pb.LoginResponse:
        call = trail.get() or Trail()
        if request.issuer_id and not is_basic(request.issuer_id):
            call.resource = "issuers"  # the field may hold a token, so neither record nor error quotes it
            raise InvalidField("issuer_id", "is not the id of an issuer; see `qkms issuer list`")
        application = LoginApplication(request.token, request.csr, request.issuer_id)
        try:
            login = await self._logins.issue(application, forward=not caller.principal.startswith(self._nodes))
        finally:
            if caller.principal != ANONYMOUS:  # the token is not that of the node that has forwarded it
                call.principal = call.principal or ANONYMOUS
                call.metadata = {**(call.metadata or {}), "via": caller.principal}
        response = pb.LoginResponse(
            header=self._headers.make(Consistency(Level.BOUNDED)),
            certificate=login.issued.certificate,
            chain=login.issued.chain,
            principal=login.principal,
            issuer_id=login.issuer_id,
            cluster_id=self._cluster_id,
            ca_certificate=self._enrolment.ca_pem(),
        )
        for one in self._endpoints.list_permitted(login.principal):
            response.endpoints.add(**vars(one))
        return response

    @read(for_witnesses=True)
    async def RenewCertificate(
        self, caller: Caller, request: pb.RenewCertificateRequest
    ) -> pb.RenewCertificateResponse:
        if caller.principal == ANONYMOUS:
            raise QkmsError(
                "PERMISSION_DENIED",
                "renewing a certificate requires the current one; call the main listener, which asks for it. "
                "A node whose certificate has expired must join again with a token",
            )
        issued = await self._enrolment.renew(
            caller.principal, caller.certificate, request.csr, accepts_chain=request.accepts_chain
        )
        await self._inventory.note_renewal(
            [issued.certificate, *issued.chain], caller.certificate_id, caller.expires_s
        )
        return pb.RenewCertificateResponse(
            header=self._headers.make(STALE_OK),
            certificate=issued.certificate,
            chain=issued.chain,
            ca_certificate=self._enrolment.ca_pem(),
        )

    @write(ACTION)
    async def RequestIntermediate(
        self, caller: Caller, request: pb.RequestIntermediateRequest
    ) -> pb.RequestIntermediateResponse:
        csr = self._enrolment.signing.create_request(_require_certificate(caller), request.node_id)
        return pb.RequestIntermediateResponse(header=self._headers.make(STALE_OK), csr=csr)

    @write(ACTION)
    async def InstallIntermediate(
        self, caller: Caller, request: pb.InstallIntermediateRequest
    ) -> pb.InstallIntermediateResponse:
        self._enrolment.signing.install(_require_certificate(caller), request.node_id, request.chain)
        return pb.InstallIntermediateResponse(header=self._headers.make(STALE_OK))


def _require_certificate(caller: Caller) -> str:
    """Returns the principal. A rule for `*` must not admit the callers of the enrolment listener."""
    if caller.principal == ANONYMOUS:
        raise QkmsError("PERMISSION_DENIED", "this call requires a certificate; call the main listener")
    return caller.principal
