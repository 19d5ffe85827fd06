"""Reports the files that a running node should reload, but cannot.

The node then keeps their earlier content, so that a typing error causes no outage. But a credential that the edit
was meant to withdraw still works, and nobody sees when the certificate in use expires.
"""

from collections.abc import Iterator

from qkms.findings import Report
from qkms.fs.atomic import stamp
from qkms.fs.pem import read_pem
from qkms.sentences import Text
from qkms.tls import TlsFilesError
from qkms.tls.psk import read_psks
from qkms_node.config.certificate_files import list_certificate_files
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.frontends.xks.credentials import Credentials
from qkms_node.pki.expiry import read_validities

_CODE = "file-unusable"


def list_unusable_files(config: Config) -> Iterator[Report]:
    """Yields a finding for each file of credentials or certificates that the node cannot reload.

    A missing file is not reported, because deleting a file is a way to withdraw all that it admits.
    """
    xks = config.integrations.xks
    if xks is not None:
        try:
            Credentials(xks.credentials_file)
        except QkmsError as error:
            if not isinstance(error.__cause__, FileNotFoundError):
                yield Report(_CODE, Text(error.message, "its earlier credentials are still accepted"))
    if config.northbound is not None and config.northbound.psk_file is not None:
        try:
            read_psks(config.northbound.psk_file)
        except TlsFilesError as error:
            yield Report(_CODE, Text(str(error), "its earlier keys are still accepted"))
    files = list_certificate_files(config)
    leaves = {path for (use, _), path in files.items() if not use.endswith("ca")}  # a list of CAs may be empty
    for path in sorted(set(files.values())):
        try:
            # OpenSSL accepts some certificates that our parser rejects, so a complete PEM block is enough.
            has_block = b"CERTIFICATE-----" in read_pem(path).partition(b"-----END")[2]
            if path in leaves and not has_block and not read_validities(path, stamp(path)):
                yield Report(_CODE, f"{path} has no certificate, so it is unknown when the one in use expires")
        except FileNotFoundError:
            continue
        except OSError as error:
            yield Report(_CODE, f"{path} cannot be read ({error.strerror}), so it is unknown when it expires")
