"""Reads and replaces a node's PEM files, even during a renewal or after a crash.

`qkms.tls.pair_files` describes how a pair is replaced. Readers check that certificate and key match, and
otherwise keep the previous pair.
"""

import os
from dataclasses import dataclass
from datetime import datetime

from cryptography import x509

from qkms import tls
from qkms.crypto.unreadable import UNREADABLE
from qkms.fs import atomic, lookup
from qkms.fs.pem import PemText, read_pem
from qkms.pki import pem_pair, renewal
from qkms.pki.authority import is_node_intermediate
from qkms.pki.chains import to_pem
from qkms.tls import pair_files
from qkms.tls.pair_files import TlsPaths as TlsPaths
from qkms.tls.pair_files import check_handshake as check_handshake
from qkms.tls.pair_files import recover_replacement as recover_replacement


class TlsFilesInvalid(Exception):
    """The files cannot be used together; the message names them and the remedy."""

    code = "TLS_FILES_INVALID"


@dataclass(frozen=True)
class Pem:
    """Content of the three files. The key is unencrypted, as on disk."""

    ca: bytes
    certificate: bytes
    private_key: bytes

    def __repr__(self) -> str:
        return "Pem(...)"


Stamp = atomic.Stamp


def stamp(paths: TlsPaths) -> Stamp:
    """A value that changes with any of the files; see `qkms.fs.atomic.stamp`."""
    return atomic.stamp(paths.ca, paths.certificate, paths.private_key)


def read(paths: TlsPaths) -> Pem:
    """Reads the three files; certificate and key must match. Raises TlsFilesInvalid."""
    try:
        pem = Pem(read_pem(paths.ca), read_pem(paths.certificate), read_pem(paths.private_key))
        pem_pair.check_pair(pem.certificate, pem.private_key)
    except OSError as error:
        raise TlsFilesInvalid(f"{error.filename}: cannot be read: {error.strerror}") from None
    except pem_pair.PairInvalid as error:
        raise TlsFilesInvalid(f"{getattr(paths, error.field)} {error.problem}") from None
    return pem


def add_cas(certificate: bytes, ca: bytes) -> bytes:
    """Returns the chain of the enrolment listener: the node's, then the CA file without others' intermediates.

    The file gains every intermediate, and clients accept a chain of only 100 KiB, or 17 ML-DSA certificates.
    """
    try:
        own = x509.load_pem_x509_certificates(certificate)
        cas = x509.load_pem_x509_certificates(ca)
        needed = [each for each in cas if each.subject == own[0].issuer or not is_node_intermediate(each)]
    except UNREADABLE:
        return certificate + ca
    return to_pem(dict.fromkeys([*own, *needed]))


def validity(paths: TlsPaths) -> tuple[datetime, datetime]:
    """Returns start and end of the certificate's validity (aware, UTC). Raises TlsFilesInvalid."""
    try:
        return renewal.validity(read_pem(paths.certificate))
    except (OSError, *UNREADABLE) as error:
        raise TlsFilesInvalid(f"{paths.certificate}: cannot be read: {_describe_read_error(error)}") from None


def needs_new_ca(paths: TlsPaths) -> bool:
    """Whether the certificate must be renewed under a new CA (`qkms.pki.renewal`). Raises TlsFilesInvalid."""
    try:
        return renewal.needs_new_ca(read_pem(paths.certificate), read_pem(paths.ca))
    except OSError as error:
        raise TlsFilesInvalid(f"{error.filename}: cannot be read: {error.strerror}") from None


def replace_pair(paths: TlsPaths, certificate: bytes, private_key: bytes) -> None:
    """Installs a new certificate and key (PEM). `recover_replacement` can complete this after a crash.

    Raises OSError, and TlsFilesInvalid if other nodes would refuse the certificate; the old pair then stays.
    """
    try:
        pair_files.replace_pair(paths, certificate, private_key)
    except pair_files.NotReplaced as error:
        raise TlsFilesInvalid(str(error)) from None


def keeps_key(paths: TlsPaths) -> bool:
    """Whether only the certificate can be replaced, because the key is on a read-only mount or is supplied.

    `serve --secrets` links to a supplied key, but copies its certificate. A new key would leave the supplied
    folder with a pair that does not match, from which the node could not be rebuilt.
    """
    if lookup.is_symlink(paths.private_key) and not lookup.is_symlink(paths.certificate):
        home = paths.private_key.parent
        supplied = (home / paths.private_key.readlink()).parent / os.path.relpath(paths.certificate, home)
        if lookup.is_file(supplied) and not supplied.samefile(paths.certificate):
            return True
    certificate, key = (
        os.access(path.resolve().parent, os.W_OK) for path in (paths.certificate, paths.private_key)
    )
    return certificate and not key


def replace_certificate(paths: TlsPaths, certificate: bytes) -> None:
    """Installs a new certificate (PEM) for the present key. Raises the same errors as `replace_pair`."""
    try:
        check_handshake(paths.ca, PemText(certificate), paths.private_key)
    except (tls.TlsError, tls.TlsFilesError) as error:
        raise TlsFilesInvalid(
            f"{paths.certificate}: other nodes would refuse the new certificate ({error}); the old one stays; "
            f"check {paths.ca}"
        ) from None
    atomic.replace_durably(paths.certificate.resolve(), certificate, 0o644)


def _describe_read_error(error: Exception) -> str:
    """Describes a read error. Leaves out the text of the library, which may quote the key."""
    if isinstance(error, OSError):
        return f"{error.filename}: {error.strerror}"
    return f"not valid PEM ({type(error).__name__})"
