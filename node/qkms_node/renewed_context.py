"""TLS for listeners on asyncio, which follows the renewal of the node's certificate."""

import ssl
from collections.abc import Sequence

from qkms_node.config_sections import TlsSection
from qkms_qkd.tls import TlsFiles
from qkms_qkd.tls_reload import ReloadingContext, build_listener_context


class RenewedContext(ReloadingContext):
    """TLS context of a listener. `protocols`: names for ALPN. `certificates`: whether clients need one."""

    def __init__(
        self, tls: TlsSection, protocols: Sequence[str] = (), certificates: ssl.VerifyMode = ssl.CERT_REQUIRED
    ) -> None:
        def build(files: TlsFiles) -> ssl.SSLContext:
            context = build_listener_context(files)
            context.verify_mode = certificates
            if protocols:
                context.set_alpn_protocols(list(protocols))
            return context

        super().__init__(tls, build)
