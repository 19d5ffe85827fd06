"""The commands of `qkms cert` for revocations and the inventory."""

import re
import ssl
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from uuid import UUID

import click
from cryptography import x509

from qkms.cli.parameters import describe_input
from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import normalize_pem
from qkms.pki.identifiers import read_identifiers, split_certificates
from qkms.serials import parse_serial
from qkms.tls.node_identity import NotANode, node_certificate
from qkms_client.cli import options
from qkms_client.cli.commands.audit import TimeType
from qkms_client.cli.confirmation import confirm, is_interactive
from qkms_client.cli.data import read_data
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json, print_lines, table, warn
from qkms_client.consistency import Consistency
from qkms_client.errors import QkmsError
from qkms_client.profile import Profile
from qkms_client.sync.client import Client
from qkms_client.types.certificates import CertificateSelector, KnownCertificate, RevocationResult

REGISTER_S = 2.0
"""How long a command that works offline waits for the cluster."""

_KEY_HASH = re.compile(r"[0-9a-fA-F]{64}")
_NOW_AT_THE_NODE = datetime(9999, 1, 1, tzinfo=UTC)
_LEFTOVERS = {
    "joinTokens": "a join token; to cancel it, add the node again, or remove it",
    "members": "qkms cluster remove {}",
    "grants": "qkms grant revoke {}",
    "tokens": "qkms token revoke {}",
}


@click.command()
@click.argument("path", metavar="[FILE]", required=False, type=options.FileName())
@click.option("--serial", metavar="HEX", help="The serial number of the certificate, in place of FILE.")
@click.option(
    "--principal", help="All certificates of this principal. With FILE or --serial: only under this name."
)
@click.option(
    "--issued-before",
    type=TimeType(),
    help="With --principal: only those issued before this time, and their renewals. Default: now.",
)
@click.option(
    "--issuer",
    type=options.FileName(),
    metavar="FILE|HASH",
    help="All certificates under this root or intermediate CA: its certificate, or the SHA-256 of its public key.",
)
@click.option("--keep-known", is_flag=True, help="With --issuer: the certificates in the inventory stay valid.")
@click.option(
    "--keep-known-before",
    type=TimeType(),
    help="Like --keep-known, for those that the inventory had before this time, such as that of the theft.",
)
@click.option("--reason", default="", help="A note for the list of revocations.")
@click.option("--dry-run", is_flag=True, help="Show what it would revoke, and change nothing.")
@click.option(
    "--yes", is_flag=True, help="Revoke even your own certificate, the last administrator's or a member's."
)
@options.request_id
@options.common
def revoke(
    settings: Settings,
    path: str | None,
    serial: str | None,
    principal: str | None,
    issued_before: datetime | None,
    issuer: str | None,
    keep_known: bool,
    keep_known_before: datetime | None,
    reason: str,
    dry_run: bool,
    yes: bool,
    request_id: UUID | None,
) -> None:
    """Revoke certificates for good, at every node and listener.

    A certificate is revoked together with its lineage: all that were renewed from the same first one. Their login
    tokens end too. A certificate that you issue afterwards is valid, even for the same principal.
    docs/operate/revocation.md has the steps after a theft.

    \b
    Examples:
      qkms cert revoke payments/payments.pem --reason "laptop stolen"
      qkms cert revoke --serial 716B6D0A1B2C
      qkms cert revoke --principal spiffe://example/service/payments --dry-run
    """
    if (
        sum(map(bool, (path, serial, issuer))) > 1
        or (issuer and principal)
        or not (path or serial or issuer or principal)
    ):
        raise click.UsageError("name one of FILE, --serial, --principal and --issuer; see qkms cert revoke --help")
    if issued_before and (path or serial or issuer):
        raise click.UsageError("--issued-before goes only with --principal alone")
    if (keep_known or keep_known_before) and (not issuer or (keep_known and keep_known_before)):
        raise click.UsageError("use one of --keep-known and --keep-known-before, with --issuer")
    selector = CertificateSelector(
        serial=_read_serial(path) if path else _parse_serial(serial) if serial else "",
        principal=principal or "",
        issued_before=issued_before,
        issuer=_read_issuer(issuer) if issuer else "",
        keep_known_before=_NOW_AT_THE_NODE if keep_known else keep_known_before,
    )
    with settings.client() as client:
        if not (yes or dry_run) and is_interactive():
            risks = client.revoke_certificates(selector, reason=reason, dry_run=True).impact.risks
            if yes := bool(risks):
                confirm(f"A revocation is permanent, and {'; '.join(risks)}", "see what it covers with --dry-run")
        result = client.revoke_certificates(
            selector, reason=reason, force=yes, dry_run=dry_run, request_id=request_id
        )
    if settings.json:
        print_json(result)
    else:
        _show_result(result, dry_run)
    for risk in result.impact.risks:
        warn(risk)
    if not (result.impact.revoked_count or result.impact.remaining or path):
        warn(
            "the inventory has no such certificate, and none of platform identities; check the name with "
            "qkms cert inventory"
        )


def _show_result(result: RevocationResult, dry_run: bool) -> None:
    impact = result.impact
    verb = "would revoke" if dry_run else "revoked" if result.changed else "already revoked"
    print_lines(
        f"{verb}: {_describe_selector(result.revocation.selector)}",
        f"known certificates: {impact.revoked_count}; login tokens: {impact.ended_logins}",
    )
    if impact.revoked:
        click.echo(_format_certificates(impact.revoked, impact.revoked_count))
    if impact.remaining:
        click.echo("\nStill valid; revoke any that you do not recognise:")
        click.echo(_format_certificates(impact.remaining, impact.remaining_count))
    if impact.leftovers:
        click.echo("\nStill in effect; end any that you do not recognise:")
        for name in impact.leftovers:
            collection, _, identifier = name.partition("/")
            print_lines(f"  {name}: {_LEFTOVERS.get(collection, '').format(identifier)}")


def _describe_selector(selector: CertificateSelector) -> str:
    if selector.serial:
        return (
            f"serial {selector.serial}{f' of {selector.principal}' if selector.principal else ''} and its lineage"
        )
    if selector.issuer:
        kept = selector.keep_known_before
        return f"all under CA {selector.issuer}{f', except those known before {_time(kept)}' if kept else ''}"
    return f"all of {selector.principal} first issued before {_time(selector.issued_before)}"


def _time(time: datetime | None) -> str:
    return f"{time:%Y-%m-%d %H:%M:%S} UTC"


def _format_certificates(certificates: Iterable[KnownCertificate], count: int = 0) -> str:
    rows = [
        (c.principal, c.serial, c.first_issue_time, c.expire_time, c.source.name.lower().replace("_", " "))
        for c in certificates
    ]
    more = f"\nand {count - len(rows)} more: see qkms cert inventory" if count > len(rows) else ""
    return table(("principal", "serial", "first issued", "expires", "source"), rows) + more


def _read_first(path: str, option: str = "") -> bytes:
    """The first certificate (DER) of a file in PEM or DER."""
    content = read_data(path, encoded=False)
    try:
        first = next(iter(split_certificates(normalize_pem(content))), content)
        read_identifiers(first)
    except ValueError:
        raise click.UsageError(f"{option}{describe_input(path)} holds no certificate") from None
    return first


def _is_ca(der: bytes) -> bool | None:
    """None if the certificate does not tell."""
    try:
        extensions = x509.load_der_x509_certificate(der).extensions
        return extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except UNREADABLE:
        return None


def _parse_serial(text: str) -> str:
    try:
        return parse_serial(text)
    except ValueError as error:
        raise click.UsageError(f"--serial: {text!r} {error}") from None


def _read_serial(path: str) -> str:
    der = _read_first(path)
    if _is_ca(der):
        raise click.UsageError(f"{describe_input(path)} is the certificate of a CA; revoke it with --issuer")
    return read_identifiers(der).serial


def _read_issuer(issuer: str) -> str:
    if _KEY_HASH.fullmatch(issuer) and not Path(issuer).exists():
        return issuer.lower()
    der = _read_first(issuer, "--issuer: ")
    if _is_ca(der) is False:
        raise click.UsageError(f"--issuer: {describe_input(issuer)} is not the certificate of a CA")
    return read_identifiers(der).key_hash


@click.command()
@options.consistency
@options.common
def revocations(settings: Settings, consistency: Consistency | None) -> None:
    """List the revocations, the oldest first."""
    with settings.client() as client:
        found = sorted(client.list_revocations(consistency=consistency), key=lambda each: str(each.revoke_time))
    if settings.json:
        print_json(found)
    else:
        rows = [(r.revoke_time, _describe_selector(r.selector), r.revoked_by, r.reason) for r in found]
        click.echo(table(("revoked", "covers", "by", "reason"), rows))


@click.command()
@click.option("--principal", default="", help="Only the certificates of this principal.")
@options.consistency
@options.common
def inventory(settings: Settings, principal: str, consistency: Consistency | None) -> None:
    """List the certificates that the cluster knows, until they expire.

    It knows those that nodes have issued or renewed, that were registered, or that a client has presented. ISSUER
    begins the SHA-256 of the CA's public key; --json has all of it.
    """
    with settings.client() as client:
        found = list(client.list_certificates(principal=principal, consistency=consistency))
    found.sort(key=lambda each: (each.principal, str(each.first_issue_time), str(each.expire_time)))
    if settings.json:
        print_json(found)
        return
    rows = [
        (
            *(c.principal, c.serial, "REVOKED" if c.revocation else "valid", c.first_issue_time, c.expire_time),
            *(c.source.name.lower().replace("_", " "), c.known_time, c.issuers[0][:8]),
        )
        for c in found
    ]
    columns = ("principal", "serial", "state", "first issued", "expires", "source", "known since", "issuer")
    click.echo(table(columns, rows))


@click.command()
@click.argument("path", metavar="FILE", type=options.FileName())
@options.common
def register(settings: Settings, path: str) -> None:
    """Add a certificate that was issued offline to the inventory, before its first use.

    \b
    Examples:
      qkms cert register payments/payments.pem
    """
    content = read_data(path, encoded=False)
    with settings.client() as client:
        known = client.register_certificate(_select_certificates(content, path))
    if settings.json:
        print_json(known)
    else:
        print_lines(f"registered: serial {known.serial} of {known.principal}")


def register_if_reachable(settings: Settings, certificate: bytes) -> None:
    """Adds a certificate (PEM) to the inventory if that is possible at once; otherwise its first use does.

    Warns if it is revoked: a renewal of a revoked certificate is.
    """
    with suppress(QkmsError):
        profile = settings.load_profile()
        if not _is_reachable(profile):
            return
        with Client(profile) as client:
            known = client.register_certificate(_select_certificates(certificate, ""), timeout=REGISTER_S)
        if known.revocation:
            warn(f"the new certificate is covered by {known.revocation}, and nodes refuse it")


def _is_reachable(profile: Profile) -> bool:
    """Tries each node once, whereas a call would retry until its deadline."""
    ca, timeout_s = profile.read_tls()[0], REGISTER_S / len(profile.endpoints)
    for address in profile.endpoints.values():
        with suppress(NotANode):
            node_certificate(address, ca, profile.certificate, profile.private_key, timeout_s, profile.proxy)
            return True
    return False


def _select_certificates(content: bytes, path: str) -> bytes:
    """Leaves out everything else: the file may also hold the private key."""
    try:
        found = split_certificates(normalize_pem(content))
    except ValueError:
        found = []
    if not found:
        raise click.UsageError(f"{describe_input(path)} holds no certificate in PEM")
    return "".join(map(ssl.DER_cert_to_PEM_cert, found)).encode()


COMMANDS = (revoke, revocations, inventory, register)
