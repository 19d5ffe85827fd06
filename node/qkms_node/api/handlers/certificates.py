"""Implements CertificateService: revocations, the inventory, and recovering an administrator."""

import re

from google.protobuf.timestamp_pb2 import Timestamp
from msgspec.structs import replace

from qkms.key_ids import BASIC_NAME
from qkms.pki.hierarchy import parse_certificates
from qkms.pki.identifiers import split_certificates
from qkms.pki.revocation_files import MAX_CERTIFICATES, NODES
from qkms.serials import parse_decimal_serial, parse_serial, read_lineage
from qkms.v1 import certificate_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import access_fields, fields, paging
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.convert.mapping import timestamp
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.ledger.certificates.matching import format_name, is_well_formed
from qkms_node.ledger.certificates.records import CertificateRecord, RevocationRecord, Selector
from qkms_node.ledger.commands import Request
from qkms_node.service.certificates.administrator import AdministratorRecovery
from qkms_node.service.certificates.impact import Impact
from qkms_node.service.certificates.resolution import Target
from qkms_node.service.certificates.use_cases import Revocations
from qkms_node.service.ledger.freshness import LINEARIZABLE

MAX_REASON = 200
MAX_SHOWN = 200
MAX_ALSO_REVOKED = 32
MAX_CHAIN_BYTES = 64 * 1024
MAX_SUPPLIED_BYTES = 256 * 1024
_LAST_SECOND = 253_402_300_799  # of the year 9999


class CertificateHandlers(Handlers):
    """The operations of qkms.v1.CertificateService."""

    SERVICE = "CertificateService"
    ADMINISTERS = True

    def __init__(self, revocations: Revocations, recovery: AdministratorRecovery, headers: Headers) -> None:
        self._revocations = revocations
        self._recovery = recovery
        self._headers = headers

    @write("certificates.revoke", urgent=True)
    async def RevokeCertificates(
        self, caller: Caller, request: pb.RevokeCertificatesRequest
    ) -> pb.RevokeCertificatesResponse:
        if len(request.reason) > MAX_REASON or not request.reason.isprintable():
            raise InvalidField("reason", f"must be one line of at most {MAX_REASON} characters")
        identity = mutation_request(caller.principal, request)
        (outcome, *others), impact = await self._revocations.revoke(
            identity,
            _parse_target(request.selector),
            request.reason,
            caller.certificate_id,
            force=request.force,
            dry_run=request.dry_run,
            equivalents=[_identify_revocation(caller, request, force=force) for force in (False, True)],
        )
        assert outcome.revocation is not None
        return pb.RevokeCertificatesResponse(
            header=self._headers.make(),
            revocation=_encode_revocation(outcome.revocation),
            impact=_encode_impact(impact, format_name(outcome.revocation.selector)),
            changed=any(each.changed for each in (outcome, *others)),
            replayed=outcome.replayed,
            also_revoked=[_encode_revocation(each.revocation) for each in others if each.revocation],
        )

    @read("certificates.list", cost=fields.estimate_page)
    async def ListRevocations(
        self, caller: Caller, request: pb.ListRevocationsRequest
    ) -> pb.ListRevocationsResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        size = fields.page_size(request.page_size)
        after = paging.after(request, request.page_token)
        page = await self._revocations.page_revocations(caller.principal, after, size, wanted)
        return pb.ListRevocationsResponse(
            header=self._headers.make(wanted),
            revocations=[_encode_revocation(record) for _, record in page],
            next_page_token=paging.token(request, page[-1][0]) if len(page) == size else "",
        )

    @read("certificates.list", cost=fields.estimate_page)
    async def ListCertificates(
        self, caller: Caller, request: pb.ListCertificatesRequest
    ) -> pb.ListCertificatesResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        size = fields.page_size(request.page_size)
        after = paging.after(request, request.page_token)
        owner = access_fields.principal("principal", request.principal) if request.principal else ""
        page = await self._revocations.page_certificates(caller.principal, owner, after, size, wanted)
        return pb.ListCertificatesResponse(
            header=self._headers.make(wanted),
            certificates=[_encode_certificate(view.record, view.revocation) for view in page],
            next_page_token=paging.token(request, page[-1].record.id.fingerprint) if len(page) == size else "",
        )

    @write("certificates.register")
    async def RegisterCertificate(
        self, caller: Caller, request: pb.RegisterCertificateRequest
    ) -> pb.RegisterCertificateResponse:
        try:
            chain = split_certificates(request.certificate) if len(request.certificate) <= MAX_CHAIN_BYTES else []
        except ValueError:
            chain = []
        if not chain:
            raise InvalidField("certificate", f"must be PEM, of at most {MAX_CHAIN_BYTES} bytes")
        view = await self._revocations.register(caller.principal, chain)
        return pb.RegisterCertificateResponse(
            header=self._headers.make(), certificate=_encode_certificate(view.record, view.revocation)
        )

    @write(urgent=True)
    async def RecoverAdministrator(
        self, caller: Caller, request: pb.RecoverAdministratorRequest
    ) -> pb.RecoverAdministratorResponse:
        if len(request.also_revoke) > MAX_ALSO_REVOKED:
            raise InvalidField("also_revoke", f"has more than {MAX_ALSO_REVOKED} principals")
        stolen_ca = _parse_target(request.stolen_ca) if request.HasField("stolen_ca") else None
        if stolen_ca is not None and (request.stolen_ca.serial or not request.stolen_ca.issuer):
            raise InvalidField("stolen_ca", "must name an issuer")
        records = await self._recovery.recover(
            caller.principal,
            request.secret,
            access_fields.principal("principal", request.principal),
            [access_fields.principal("also_revoke", other) for other in request.also_revoke],
            stolen_ca,
            request.new_issuers,
        )
        return pb.RecoverAdministratorResponse(
            header=self._headers.make(), revocations=map(_encode_revocation, records)
        )


def _identify_revocation(caller: Caller, request: pb.RevokeCertificatesRequest, *, force: bool) -> Request:
    """Returns the identity of a revocation request, with `force` set as given and without `dry_run`.

    A client sets `force` according to the risks that it has found. By the time of a retry those risks may have
    changed, so the retry can differ from the first request in that field.
    """
    real = pb.RevokeCertificatesRequest()
    real.CopyFrom(request)
    real.force = force
    real.dry_run = False
    return mutation_request(caller.principal, real)


def _parse_target(message: pb.CertificateSelector) -> Target:
    if message.issuer.startswith(NODES):
        return _parse_node(message)
    selector = _parse_selector(message)
    if not message.certificates:
        return Target(selector, parse_decimal_serial(message.serial))
    try:
        is_short = len(message.certificates) <= MAX_SUPPLIED_BYTES
        found = parse_certificates(message.certificates) if is_short else []
    except ValueError:
        found = []
    if not 0 < len(found) <= MAX_CERTIFICATES:
        limits = f"at most {MAX_CERTIFICATES} certificates in {MAX_SUPPLIED_BYTES} bytes"
        raise InvalidField("selector.certificates", f"must be PEM or DER, with {limits}")
    if selector.serial and parse_decimal_serial(message.serial) == found[0].serial:
        selector = replace(selector, serial=found[0].serial)
    if not (found[0].serial == selector.serial if selector.serial else found[0].key_hash == selector.issuer):
        raise InvalidField("selector.certificates", "must begin with the one that serial, or else issuer, names")
    return Target(selector, certificates=found)


def _parse_node(message: pb.CertificateSelector) -> Target:
    node_id = message.issuer.removeprefix(NODES)
    if not re.fullmatch(BASIC_NAME, node_id):
        raise InvalidField("selector.issuer", "must have a node's id after nodes/: 1 to 63 of a-z 0-9 . _ -")
    if message.serial or message.principal or message.certificates or message.HasField("issued_before"):
        raise InvalidField("selector", "names a node's CAs, which goes only with keep_known_before")
    return Target(Selector(keep_known_before_ms=_parse_time(message, "keep_known_before")), node_id=node_id)


def _parse_selector(message: pb.CertificateSelector) -> Selector:
    """Validates a certificate selector. An absent `issued_before` becomes 0, which stands for "now"."""
    try:
        serial = parse_serial(message.serial) if message.serial else ""
    except ValueError as error:
        raise InvalidField("selector.serial", str(error)) from None
    selector = Selector(
        serial=serial,
        principal=access_fields.principal("selector.principal", message.principal) if message.principal else "",
        issued_before_ms=_parse_time(message, "issued_before"),
        issuer=message.issuer.lower(),
        keep_known_before_ms=_parse_time(message, "keep_known_before"),
    )
    if selector != Selector(principal=selector.principal or "-") and not is_well_formed(selector):
        raise InvalidField(
            "selector",
            "needs a serial, perhaps with a principal or an issuer; or a principal, perhaps with issued_before; "
            "or an issuer of 64 hexadecimal digits, perhaps with keep_known_before",
        )
    return selector


def _parse_time(message: pb.CertificateSelector, field: str) -> int:
    value: Timestamp = getattr(message, field)
    if not message.HasField(field):  # type: ignore[arg-type]
        return 0
    if not (0 < value.seconds <= _LAST_SECOND and 0 <= value.nanos < 10**9):
        raise InvalidField(f"selector.{field}", "must be a time after 1970")
    return value.ToMilliseconds()


def _encode_revocation(record: RevocationRecord) -> pb.Revocation:
    selector = record.selector
    return pb.Revocation(
        name=format_name(selector),
        selector=pb.CertificateSelector(
            serial=selector.serial,
            principal=selector.principal,
            issued_before=timestamp(selector.issued_before_ms),
            issuer=selector.issuer,
            keep_known_before=timestamp(selector.keep_known_before_ms),
        ),
        reason=record.reason,
        revoked_by=record.revoked_by,
        revoke_time=timestamp(record.revoke_ms),
    )


def _encode_certificate(record: CertificateRecord, revocation: str = "") -> pb.KnownCertificate:
    certificate = record.id
    return pb.KnownCertificate(
        fingerprint=certificate.fingerprint,
        serial=certificate.serial,
        principal=certificate.principal,
        lineage=read_lineage(certificate.serial),
        first_issue_time=timestamp(max(0, min(certificate.first_issue_ms, record.expire_ms))),
        expire_time=timestamp(record.expire_ms),
        issuers=certificate.issuers,
        source=pb.CertificateSource.ValueType(record.source),
        known_time=timestamp(record.known_ms),
        revocation=revocation,
    )


def _encode_impact(impact: Impact, revocation: str) -> pb.RevocationImpact:
    return pb.RevocationImpact(
        revoked=[_encode_certificate(record, revocation) for record in impact.revoked[:MAX_SHOWN]],
        revoked_count=len(impact.revoked),
        remaining=map(_encode_certificate, impact.remaining[:MAX_SHOWN]),
        remaining_count=len(impact.remaining),
        ended_logins=impact.ended_logins,
        ended=impact.ended[:MAX_SHOWN],
        leftovers=impact.leftovers[:MAX_SHOWN],
        risks=impact.risks,
        warnings=impact.warnings,
        is_recognised=impact.is_recognised,
    )
