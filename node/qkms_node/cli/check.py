"""Implements `qkms-node check`: compares a valid configuration with the files, names and ports it refers to.

Errors would stop the node or cut it off from the others. Warnings may be intended, or hold for this machine only.
"""

import errno
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import click
from cryptography import x509
from msgspec.structs import replace

from qkms.access_patterns import PARTNERS
from qkms.addresses import split_address
from qkms.crypto.unreadable import UNREADABLE
from qkms.fs import lookup
from qkms.fs.bounded import read_file
from qkms.fs.lock import is_locked
from qkms.fs.pem import read_pem
from qkms.fs.permissions import describe_exposure
from qkms.fs.redaction import redact
from qkms.net.resolver import resolve
from qkms.net.sockets import open_listeners
from qkms.pki.authority import AuthorityUnusable
from qkms.pki.development import is_development_ca
from qkms.pki.leaf import host_names, list_names, list_uris
from qkms.pki.pem_pair import PairInvalid, check_pair
from qkms.pki.refusals import explain_unfit_key
from qkms.tls import TlsError, TlsFilesError, client_context
from qkms.tls.psk import read_psks
from qkms_node.access.rule_warnings import check_configured
from qkms_node.cli.mount_checks import find_folder_warnings, find_unit_warnings
from qkms_node.cli.options import BAD_INPUT, NodeCommand, config_errors, config_option, open_layout, read_config
from qkms_node.cli.start_checks import find_lost_edit, find_start_errors, find_start_warnings
from qkms_node.cli.unit import become_owner
from qkms_node.config.approvers import find_impossible_approvers
from qkms_node.config.disk_secrets import check_secret_files
from qkms_node.config.encryptor_checks import find_idle_patterns
from qkms_node.config.kme_checks import find_kme_errors, find_kme_warnings
from qkms_node.config.listeners import ListenerSettings, build_rpc_tls, list_listeners, list_own_listeners
from qkms_node.config.node import Config, decode
from qkms_node.config.qkd import NorthboundSection
from qkms_node.config.safeguards import NO_ADMINISTRATOR
from qkms_node.config.site_checks import describe_layout, find_site_warnings
from qkms_node.config.trust_domains import find_bundle_errors, find_bundle_warnings
from qkms_node.consensus.net.identity import PeerRefused, node_id
from qkms_node.errors import QkmsError
from qkms_node.frontends.xks.credentials import Credentials
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.ledger.store.known_encodings import EncodingChanged, check_encoding
from qkms_node.pki import tls_files
from qkms_node.pki.node_ca import NodeCa
from qkms_node.service.root_store.roots import FILE_NAME as ROOT_STORE
from qkms_node.setup.secrets_folder import SecretsFolder
from qkms_node.telemetry.files import earliest_expiry
from qkms_qkd.http.tls import read_ca

SOON = timedelta(days=7)


@click.command("check", cls=NodeCommand)
@config_option
def command(config_file: Path | None) -> None:
    """Validate the configuration and everything that it refers to: files, names and ports.

    It judges what the next start will use. Under sudo, it checks an installed node as that node's user.
    """
    layout = open_layout(config_file, needs_secrets=True)
    path = layout.config_file
    if layout.unit is not None:
        become_owner(layout.home)
    if layout.secrets is None:
        config = placed = read_config(layout)
    else:
        with config_errors():
            config = SecretsFolder(layout.secrets, layout.link).preview()
            placed = replace(config, tls=decode(path, layout.home).tls)
    problems = list(errors(config, placed))
    for problem in problems:
        print(f"qkms-node: {path}: {problem}", file=sys.stderr)
    if problems:
        sys.exit(BAD_INPUT)
    for warning in (*find_lost_edit(layout), *warnings(config, placed), *find_unit_warnings(config, layout.home)):
        print(f"qkms-node: {path}: warning: {warning}", file=sys.stderr)
    print(f"{path}: valid; node {config.node.id} of cluster {config.cluster.id}")
    if sites := describe_layout(config):
        print(sites)


def errors(config: Config, placed: Config | None = None) -> Iterator[str]:
    """Yields each problem that would stop this node or cut it off; begins with the field.

    If the next start has yet to copy the certificate of `config`, then `placed` names its final place, beside
    which the node keeps other files.
    """
    try:
        check_encoding()
    except EncodingChanged as error:
        yield str(error)
    yield from _certificate_errors(config)
    try:
        NodeCa(config.tls, config.ca)
    except AuthorityUnusable as error:
        yield str(error)
    yield from find_start_errors(placed or config)
    for kme in config.kmes:
        section = "partners" if kme.kme_id.startswith(PARTNERS) else "qkd"
        try:
            if kme.folder is not None and not lookup.is_dir(kme.folder):
                yield f"{section}.folder: {kme.folder} is not a folder"
        except OSError as error:
            yield f"{section}.folder: {kme.folder}: {error.strerror}"
        yield from _pair_errors(section, kme.certificate, kme.private_key)
        try:
            if kme.ca is not None and (section == "partners" or config.root.policy != "pqc_only"):
                client_context([read_ca(kme.ca)])
        except TlsFilesError as error:
            yield f"{section}.ca: {error}"
    yield from find_kme_errors(config)
    yield from find_bundle_errors(config.tls)
    for listener in list_own_listeners(config).values():
        yield from _listener_errors(config, listener)
    if config.integrations.xks is not None:
        try:
            Credentials(config.integrations.xks.credentials_file)
        except QkmsError as error:
            yield f"integrations.xks.credentials_file: {error.message}"


def warnings(config: Config, placed: Config | None = None) -> Iterator[str]:
    """Yields each possible problem; begins with the field. Call it only if there are no errors."""
    leaf = x509.load_pem_x509_certificate(read_pem(config.tls.certificate))
    left = leaf.not_valid_after_utc - datetime.now(UTC)
    ca = NodeCa(config.tls, config.ca)
    if advice := ca.describe_root_key():
        yield f"ca.key_file: {advice}"
    if left < SOON and ca.get_current() is None:
        yield (
            f"tls.certificate: expires on {leaf.not_valid_after_utc:%Y-%m-%d %H:%M} UTC; a running node renews it "
            "at a signing node"
        )
    if unfit := explain_unfit_key(leaf):
        yield f"tls.certificate: the SDK and other nodes cannot call this node: {unfit}"
    host, _ = split_address(config.me.rpc_address)
    try:
        names = set(list_names(leaf))
    except UNREADABLE:
        names = set()
    if not names & {*host_names([host])}:
        yield (
            f"tls.certificate: does not name {host}, the host of this member's rpc_address, so clients refuse it; "
            f"add it with `qkms cert renew FILE --ca FOLDER --host {host}`, or ask your company's CA. If the node "
            "has moved, see docs/operate/members.md#change-all-addresses"
        )
    for name in sorted(config.raft.dial.keys() - {member.id for member in config.cluster.members}):
        yield f"raft.dial: {name} is not in cluster.members; unless that node joined later, correct its id"
    if not config.access.admin:
        yield NO_ADMINISTRATOR
    for report in check_secret_files(config, is_new=not lookup.is_visible(config.node.data_dir / ROOT_STORE)):
        if report.kind.code == "secret-readable":
            yield f"tls.private_key: {report}"
        elif not is_development_ca(config.tls.ca):
            yield f"node.data_dir: {report}. {report.kind.advice}"
    yield from find_folder_warnings(config)
    yield from find_start_warnings(placed or config)
    yield from check_configured(config.access.rules, config.access.admin)
    yield from find_impossible_approvers(config)
    yield from find_bundle_warnings(config.tls, config.access.admin)
    yield from find_kme_warnings(config)
    yield from find_site_warnings(config)
    yield from (text for _, text in find_idle_patterns(config))
    with suppress(QkmsError):  # `errors` reports it
        if config.integrations.xks is not None and not Credentials(config.integrations.xks.credentials_file):
            yield "integrations.xks.credentials_file: has no credentials, so every request of AWS is refused"
    with suppress(TlsFilesError):  # `errors` reports it
        yield from _psk_warnings(config.northbound)
    for listener in list_own_listeners(config).values():
        yield from _listener_warnings(config, listener)
    yield from _port_warnings(config)
    yield from _family_warnings(config)


def _certificate_errors(config: Config) -> Iterator[str]:
    tls = config.tls
    try:
        pem = tls_files.read(tls)
        tls_files.check_handshake(tls.ca, tls.certificate, tls.private_key)
    except tls_files.TlsFilesInvalid as error:
        yield f"tls: {error}"
        return
    except (TlsError, TlsFilesError) as error:
        problem = f"tls.certificate: other nodes would refuse {tls.certificate} under {tls.ca}: {error}"
        if tls_files.validity(tls)[1] <= datetime.now(UTC):
            problem += (
                f". Where the CA is, run `qkms cert renew {tls.certificate.name} --ca FOLDER`, and put the file "
                "back; with --secrets, into that folder or Secret (docs/operate/certificates.md)"
            )
        yield problem
        return
    try:
        found = node_id(list_uris(x509.load_pem_x509_certificate(pem.certificate)), tls.trust_domain)
    except UNREADABLE:
        yield f"tls.certificate: {tls.certificate} has no subject alternative names"
    except PeerRefused as error:
        yield f"tls.certificate: {tls.certificate}: {error}"
    else:
        if found != config.node.id:
            yield f"tls.certificate: {tls.certificate} belongs to {found}, but node.id is {config.node.id}"


def _listener_errors(config: Config, listener: ListenerSettings) -> Iterator[str]:
    tls = listener.tls
    own = build_rpc_tls(config).paths
    if tls is None or tls.paths in (own, own[:3]):
        return
    if problems := list(_pair_errors(listener.section, tls.certificate, tls.private_key)):
        yield from problems
    elif tls.external is not None and tls.trusts_nobody and not lookup.exists(tls.ca):
        yield f"{listener.section}.client_ca: {tls.ca} does not exist, so no client certificate is accepted"
    else:
        try:
            tls.build_context()
        except TlsFilesError as error:
            yield f"{listener.section}: {error}"


def _listener_warnings(config: Config, listener: ListenerSettings) -> Iterator[str]:
    tls = listener.tls
    if tls is None:
        return
    if tls.trusts_nobody:
        yield f"{listener.section}.client_ca: {tls.ca} has no PEM certificate, so none is accepted"
    if tls.certificate != config.tls.certificate:
        end = earliest_expiry(tls.certificate)
        if end is not None and end - datetime.now(UTC) < SOON:
            yield f"{listener.section}.certificate: expires on {end:%Y-%m-%d %H:%M} UTC; replace the file"
        if exposed := describe_exposure(tls.private_key):
            yield f"{listener.section}.private_key: {tls.private_key}: {exposed}"


def _psk_warnings(section: NorthboundSection | None) -> Iterator[str]:
    if section is None or section.psk_file is None:
        return
    identities = read_psks(section.psk_file)
    if not identities:
        yield f"northbound.psk_file: {section.psk_file} has no pre-shared key, or does not exist"
    if unknown := ", ".join(redact(name) for name in identities if not any_matches(section.saes, name)):
        yield f"northbound.psk_file: northbound.saes does not match {unknown}, so their requests are refused"


def _pair_errors(where: str, certificate: Path | None, private_key: Path | None) -> Iterator[str]:
    if certificate is None or private_key is None:
        return
    try:
        check_pair(read_file(certificate), read_file(private_key))
    except PairInvalid as error:
        file = certificate if error.field == "certificate" else private_key
        yield f"{where}.{error.field}: {file} {error.problem}"
    except OSError as error:
        yield f"{where}: {error.filename}: cannot be read: {error.strerror}"


def _port_warnings(config: Config) -> Iterator[str]:
    if _is_running(config.node.data_dir):
        return
    for field, listen in list_listeners(config):
        host, _, port = listen.rpartition(":")
        try:
            for listener in open_listeners(host.strip("[]"), int(port), backlog=0):
                listener.close()
        except OSError as error:
            advice = "; stop the other process" if error.errno == errno.EADDRINUSE else ""
            yield f"{field}: cannot listen at {listen} here: {error.strerror or error}{advice}"


def _family_warnings(config: Config) -> Iterator[str]:
    listens = [(field, listen) for field, listen in list_listeners(config) if listen.startswith("0.0.0.0:")]
    # grpcio serves both families at either wildcard.
    fields = [field for field, _ in listens if field not in ("rpc.listen", "enrol.listen")]
    host, port = split_address(config.me.raft_address)
    with suppress(OSError):  # the name may resolve only where the other members run
        if fields and all(family == socket.AF_INET6 for family, _ in resolve(host, port)):
            yield f"{', '.join(fields)}: 0.0.0.0 serves only IPv4, but {host} has only IPv6; write [::] instead"


def _is_running(data_dir: Path) -> bool:
    try:
        return is_locked(data_dir)
    except OSError:  # the folder belongs to the node's user
        return True
