"""Creates the listeners of [integrations]."""

import ssl
from collections.abc import Iterator
from importlib.metadata import version
from typing import TYPE_CHECKING

from qkms_node.assembly.foundation import Foundation
from qkms_node.rpc.local_calls import LocalCalls
from qkms_node.service.cluster.roster import Roster
from qkms_node.service.crypto.message_keys import MessageKeys
from qkms_node.service.tokens import Tokens

if TYPE_CHECKING:
    from qkms_node.frontends.listeners import Face, Integrations

MAX_REQUEST_BYTES = 4 << 20


class IntegrationMaker:
    """Creates what is configured. The HTTP server and the protocols are loaded only where they are used."""

    def __init__(
        self, base: Foundation, calls: LocalCalls, tokens: Tokens, keys: MessageKeys, roster: Roster
    ) -> None:
        self._base = base
        self._calls = calls
        self._tokens = tokens
        self._keys = keys
        self._roster = roster

    def make(self) -> "Integrations | None":
        """Returns the listeners; None if there are none. Raises QkmsError for unusable files."""
        faces = list(self._faces())
        if not faces:
            return None
        from qkms_node.frontends.listeners import Integrations

        return Integrations(self._base.config.tls, self._base.config.rpc.drain_ms / 1000, faces)

    def _faces(self) -> Iterator["Face"]:
        sections = self._base.config.integrations
        if sections.vault is not None:
            yield self._vault()
        if sections.xks is not None:
            yield self._xks()
        if sections.kmip is not None:
            yield self._kmip()

    def _kmip(self) -> "Face":
        from qkms_node.frontends.kmip.api import KmipApi
        from qkms_node.frontends.kmip.objects import Objects
        from qkms_node.frontends.kmip.server import KmipServer
        from qkms_node.frontends.kmip.unique_names import UniqueNames
        from qkms_node.frontends.listeners import Face

        base, section = self._base, self._base.config.integrations.kmip
        assert section is not None
        objects = Objects(self._calls, UniqueNames(self._calls, base.store, base.freshness))
        return Face("kmip", section, KmipServer(KmipApi(objects, version("qkms")).answer), ssl.CERT_REQUIRED)

    def _vault(self) -> "Face":
        from qkms_node.frontends.http import HttpServer
        from qkms_node.frontends.listeners import Face
        from qkms_node.frontends.vault.answers import errors
        from qkms_node.frontends.vault.api import Standing, VaultApi

        base, section = self._base, self._base.config.integrations.vault
        assert section is not None

        def standing() -> Standing:
            with base.store.view() as state:
                ready = base.holds_root(state)
            return Standing(base.config.cluster.id, version("qkms"), base.roots.sealed, ready)

        server = HttpServer(VaultApi(self._calls, self._tokens, standing).serve, errors, MAX_REQUEST_BYTES)
        # A client certificate is one of two ways to authenticate.
        return Face("vault", section, server, ssl.CERT_OPTIONAL)

    def _xks(self) -> "Face":
        from qkms_node.frontends.http import HttpServer
        from qkms_node.frontends.listeners import Face
        from qkms_node.frontends.xks.api import Member, XksApi, malformed
        from qkms_node.frontends.xks.credentials import Credentials

        section = self._base.config.integrations.xks
        assert section is not None

        def members() -> list[Member]:
            return [Member(one.node_id, one.connected and one.holds_root) for one in self._roster.seen()]

        api = XksApi(
            self._calls,
            self._keys,
            Credentials(section.credentials_file),
            members,
            section.prefix,
            version("qkms"),
            section.check_callers,
        )
        # AWS presents a certificate of its own CA if it is asked for one, and signs its requests in any case.
        return Face("xks", section, HttpServer(api.serve, malformed, MAX_REQUEST_BYTES), ssl.CERT_NONE)
