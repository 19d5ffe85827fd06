"""Implements `qkms-node recover-admin`: takes an administrator's name back, from the machine of a running node.

The node revokes the old certificates (`service.certificates.administrator`). This command then issues the new one
with the node's CA, if it has one.
"""

import hashlib
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any

import click
import grpc
import tomli_w

from qkms.cli.times import TimeType
from qkms.fs import lookup
from qkms.fs.atomic import replace_durably, write_durably
from qkms.fs.bounded import read_file
from qkms.fs.pem import read_pem
from qkms.fs.secret_folders import hide_from_git
from qkms.pki.authority import Authority, Subject
from qkms.pki.chains import to_pem
from qkms.pki.development import MAX_COMMON_NAME
from qkms.pki.identifiers import read_identifiers, split_certificates
from qkms.pki.revocation_files import NODES, FileRefused, select_ca
from qkms.tls.node_identity import DIRECT, NotANode, node_certificate
from qkms.v1 import certificate_pb2 as pb
from qkms.v1.certificate_pb2_grpc import CertificateServiceStub
from qkms_node.cli.options import PATH, NodeCommand, config_option, load_started_config
from qkms_node.config.node import Config
from qkms_node.pki.node_ca import NodeCa
from qkms_node.service.certificates.administrator import proof_file
from qkms_node.service.cluster.member_file import load_members

TIMEOUT_S = 60.0


class AdministratorNotRecovered(Exception):
    """The message says why, and whether anything was revoked."""


@click.command("recover-admin", cls=NodeCommand)
@config_option
@click.option("--principal", help="The administrator. Default: the only one that access.admin names.")
@click.option(
    "--also-revoke",
    "others",
    multiple=True,
    metavar="PRINCIPAL",
    help="Another principal that a thief controls; may be repeated.",
)
@click.option(
    "--revoke-issuer",
    "issuer",
    type=PATH,
    metavar="nodes/ID|FILE",
    help="The node whose CAs the thief has, or a stolen CA.",
)
@click.option(
    "--keep-known-before",
    "keep",
    type=TimeType(),
    metavar="TIME",
    help="With --revoke-issuer, as for `qkms cert revoke`: such as 2026-01-31T12:00Z.",
)
@click.option(
    "--dir", "folder", type=PATH, metavar="FOLDER", help="New folder for the certificate, its key and a profile."
)
def command(
    config_file: Path | None,
    principal: str | None,
    others: tuple[str, ...],
    issuer: Path | None,
    keep: datetime | None,
    folder: Path | None,
) -> None:
    """Replace a lost, stolen or revoked administrator certificate.

    Run it on the machine of a running voter, as the node's user or as root; the cluster needs a quorum. It revokes
    every certificate of the administrator, which the audit log shows. With --dir, a node that can sign then issues
    a new one. Without it, issue one where the CA is.

    \b
    Examples:
      qkms-node recover-admin --config node-1.toml --dir new-admin
    """
    config = load_started_config(config_file)
    principal = principal or _find_only_admin(config)
    stolen_ca = _select_ca(issuer, keep)
    authority = _prepare_issue(config, principal, folder) if folder else None
    try:
        revocations = _revoke(config, principal, others, stolen_ca, authority)
    except BaseException:
        if folder is not None:
            folder.rmdir()
        raise
    for selector in (revocation.selector for revocation in revocations):
        print(
            f"revoked: CA {selector.issuer}"
            if selector.issuer
            else f"revoked: all of {selector.principal} until now"
        )
    # The leader's clock may be ahead of this one.
    time.sleep(
        min(TIMEOUT_S, max(0, revocations[-1].selector.issued_before.ToMilliseconds() / 1000 - time.time()))
    )
    if folder is None or authority is None:
        print(f"Now issue a new certificate for {principal} where the CA is (docs/operate/revocation.md).")
        return
    _write_profile(config, authority, principal, folder)
    with _connect(config, folder / "operator.pem", folder / "operator.key", "the new certificate") as stub:
        stub.ListRevocations(pb.ListRevocationsRequest(page_size=1), timeout=TIMEOUT_S)
    print(f"{folder / 'profile.toml'} is the profile of {principal}; move the folder off this machine.")


def _find_only_admin(config: Config) -> str:
    admins = config.access.admin
    if len(admins) != 1 or "*" in admins[0]:
        raise click.UsageError(
            f"name the administrator with --principal; access.admin has: {', '.join(admins) or 'none'}"
        )
    return admins[0]


def _select_ca(issuer: Path | None, keep: datetime | None) -> pb.CertificateSelector | None:
    if issuer is None:
        if keep is not None:
            raise click.UsageError("--keep-known-before needs --revoke-issuer")
        return None
    is_node = issuer.as_posix().startswith(NODES) and not lookup.is_visible(issuer)
    selector = pb.CertificateSelector(issuer=issuer.as_posix()) if is_node else _read_ca(issuer)
    if keep is not None:
        selector.keep_known_before.FromDatetime(keep)
    return selector


def _read_ca(issuer: Path) -> pb.CertificateSelector:
    try:
        named = select_ca(read_file(issuer))
    except (OSError, FileRefused) as error:
        problem = f"({error.strerror})" if isinstance(error, OSError) else f"of one CA: it {error}"
        raise click.UsageError(f"--revoke-issuer: {issuer} is not a readable PEM certificate {problem}") from None
    for ca in named.spared:
        click.echo(f"only the first CA of {issuer} counts; {ca.name}, which is above it, stays valid", err=True)
    return pb.CertificateSelector(issuer=named.certificate.key_hash, certificates=named.pem)


def _prepare_issue(config: Config, principal: str, folder: Path) -> Authority:
    """Opens the CA and creates the folder, before anything is revoked."""
    authority = NodeCa(config.tls, config.ca).get_current()
    if authority is None:
        problem = f"{config.node.id} cannot sign"
    elif invalidity := authority.explain_invalidity():
        problem = f"{config.node.id} cannot sign: its CA {invalidity}"
    else:
        problem = "" if principal.startswith("spiffe://") else f"{principal} is no SPIFFE id"
    if authority is None or problem:
        raise click.UsageError(
            f"--dir: {problem}, and nothing was revoked; use a node that can sign, or leave out --dir and issue "
            "the certificate where the CA is"
        )
    try:
        folder.mkdir(mode=0o700, parents=True)
    except OSError as error:
        raise click.UsageError(f"--dir: cannot create {folder}: {error.strerror}; choose a new folder") from None
    return authority


def _revoke(
    config: Config,
    principal: str,
    others: Sequence[str],
    stolen_ca: pb.CertificateSelector | None,
    authority: Authority | None,
) -> Sequence[pb.Revocation]:
    cas = split_certificates(to_pem([authority.certificate, *authority.issuers])) if authority else []
    secret = secrets.token_bytes(32)
    proof = proof_file(config)
    request = pb.RecoverAdministratorRequest(
        secret=secret,
        principal=principal,
        also_revoke=others,
        stolen_ca=stolen_ca,
        new_issuers=[read_identifiers(ca).key_hash for ca in cas],
    )
    with _connect(config, config.tls.certificate, config.tls.private_key, "the recovery") as stub:
        replace_durably(proof, hashlib.sha256(secret).digest(), 0o644)  # the node may run as another user
        try:
            return list(stub.RecoverAdministrator(request, timeout=TIMEOUT_S).revocations)
        finally:
            with suppress(FileNotFoundError):
                proof.unlink()


@contextmanager
def _connect(config: Config, certificate: Path, key: Path, what: str) -> Iterator[Any]:
    """Yields a stub for the node on this machine. Raises AdministratorNotRecovered if a call fails."""
    address = config.me.rpc_address
    try:
        node = node_certificate(address, read_pem(config.tls.ca), certificate, key, TIMEOUT_S)
        credentials = grpc.ssl_channel_credentials(node.encode(), read_pem(key), read_pem(certificate))
        with grpc.secure_channel(address, credentials, DIRECT) as channel:
            yield CertificateServiceStub(channel)
    except NotANode as error:
        raise AdministratorNotRecovered(f"{config.node.id} must be running: {error}") from None
    except grpc.RpcError as error:
        failure: Any = error  # also a grpc.Call, which its type does not show
        reason = failure.details() or failure.code().name
        raise AdministratorNotRecovered(
            f"{what} failed at {config.node.id}: {reason}. It is safe to run this command again"
        ) from None


def _write_profile(config: Config, authority: Authority, principal: str, folder: Path) -> None:
    name = " ".join(principal.split("/")[-2:])[:MAX_COMMON_NAME]
    certificate, key = authority.issue(Subject(principal, name))
    members = (*config.cluster.members, *load_members(config))
    profile = {
        "ca": "ca.pem",
        "certificate": "operator.pem",
        "private_key": "operator.key",
        "renew": True,
        "endpoints": {member.id: member.rpc_address for member in (config.me, *members)},
    }
    hide_from_git(folder)
    write_durably(folder / "operator.key", key)
    write_durably(folder / "operator.pem", certificate, 0o644)
    write_durably(folder / "ca.pem", read_pem(config.tls.ca), 0o644)
    write_durably(folder / "profile.toml", tomli_w.dumps(profile).encode())
