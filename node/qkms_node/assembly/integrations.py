"""Creates the listeners of [integrations]."""

from functools import partial
from importlib.metadata import version

from qkms_node.api.catalog import Api
from qkms_node.assembly.foundation import Foundation
from qkms_node.assembly.own_listeners import OwnListeners
from qkms_node.service.cluster.roster import Roster
from qkms_node.service.crypto.message_keys import MessageKeys

MAX_REQUEST_BYTES = 4 << 20


class IntegrationMaker:
    """Creates what is configured. The HTTP server and the protocols are loaded only where they are used."""

    def __init__(self, base: Foundation, api: Api, keys: MessageKeys, roster: Roster) -> None:
        self._base = base
        self._api = api
        self._keys = keys
        self._roster = roster

    def add_to(self, listeners: OwnListeners) -> None:
        """Adds the configured listeners. Raises QkmsError and TlsFilesError for unusable files."""
        sections = self._base.config.integrations
        if sections.vault is not None:
            self._vault(listeners)
        if sections.xks is not None:
            self._xks(listeners)
        if sections.kmip is not None:
            self._kmip(listeners)

    def _kmip(self, listeners: OwnListeners) -> None:
        from qkms_node.frontends.kmip.api import KmipApi
        from qkms_node.frontends.kmip.objects import Objects
        from qkms_node.frontends.kmip.server import KmipConnection

        api = KmipApi(Objects(self._api), version("qkms"))

        listeners.add("kmip", partial(KmipConnection, api.answer))

    def _vault(self, listeners: OwnListeners) -> None:
        from qkms_node.frontends.http import HttpConnection
        from qkms_node.frontends.vault.api import Standing, VaultApi

        base = self._base

        def standing() -> Standing:
            with base.store.view() as state:
                ready = base.holds_root(state)
            return Standing(base.config.cluster.id, version("qkms"), base.roots.sealed, ready)

        api = VaultApi(self._api, standing)
        listeners.add("vault", partial(HttpConnection, api, MAX_REQUEST_BYTES))

    def _xks(self, listeners: OwnListeners) -> None:
        from qkms_node.frontends.http import HttpConnection
        from qkms_node.frontends.xks.api import MAX_BODY, Member, XksApi
        from qkms_node.frontends.xks.credentials import Credentials

        section = self._base.config.integrations.xks
        assert section is not None

        def members() -> list[Member]:
            return [Member(one.node_id, one.connected and one.holds_root) for one in self._roster.seen()]

        api = XksApi(
            self._api,
            self._base.guard,
            self._keys,
            Credentials(section.credentials_file),
            members,
            section.prefix,
            version("qkms"),
            section.check_callers,
        )
        listeners.add("xks", partial(HttpConnection, api, MAX_BODY))
