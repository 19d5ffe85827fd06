"""Reads the material of KMIP objects."""

import asyncio
import hashlib
from collections.abc import Callable

from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.keys.hierarchy.importing import encode_material
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.direct import AES
from qkms_node.service.keys.import_export import require_exportable
from qkms_node.service.work.waiting import wait_for

_WITHOUT_MATERIAL = frozenset(
    {"KEY_DISABLED", "VERSION_DISABLED", "VERSION_DESTROYED", "VERSION_STAGED", "VERSION_TOO_OLD"}
    | {"VERSION_NOT_FOUND", "VERSION_LOST", "VERSION_COMPROMISED"}
)


class ObjectMaterial(KeyUseCases):
    """Methods raise QkmsError."""

    def get(self, principal: str, uid: str, number: int, *, wrapped: bool) -> bytes:
        """Returns the material in its external encoding; empty if the object has no value.

        `wrapped` says that the caller will wrap the material before it leaves the node. The read is linearizable
        while there is a quorum, and otherwise within the key's staleness bound: see `reads`.
        """
        wait_for("catch up", self._start_catching_up)
        selection, _ = self._admit(principal, "keys.export", uid, number, None)
        family = ALGORITHMS if selection.key and selection.key.kmip else AES  # without a record, it passes for AES
        used = self._versions.to_process(selection, family, "get wrapped" if wrapped else "get")
        if used.key.kmip and not used.key.kmip.has_value:
            return b""
        require_exportable(used.key)
        return bytes(encode_material(used.key.algorithm, used.material))

    def _start_catching_up(self) -> bool | asyncio.Future[bool]:
        return asyncio.create_task(self._versions.catch_up())

    def digest(self, principal: str, uid: str, number: int, encode: Callable[[bytes], bytes]) -> bytes | None:
        """Returns SHA-256 of the material as `encode` converts it; None if the caller may not know that.

        A digest confirms guesses, so it is not stored, needs `keys.export`, and is withheld for secret data that
        cannot be got in clear: that may be a password.
        """
        selection, _ = self._admit(principal, "keys.get", uid, number, None)
        if not self._guard.allows(principal, "keys.export", uid, selection.grade):
            return None
        try:
            used = self._versions.to_process(selection, ALGORITHMS, "digest")
        except QkmsError as error:
            if error.code in _WITHOUT_MATERIAL:
                return None
            raise
        key = used.key
        is_readable = key.exportable and not (key.kmip and key.kmip.restrictions.sensitive)
        if not is_readable and (not key.kmip or key.algorithm == "SECRET_DATA"):
            return None
        return hashlib.sha256(encode(bytes(encode_material(key.algorithm, used.material)))).digest()
