"""The use case of Vault's export, which returns the material of an exportable key in clear."""

from qkms_node.keys.algorithms import ALGORITHMS, WITH_HMAC_KEY
from qkms_node.keys.hierarchy.importing import encode_material
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.macs import read_hmac_key
from qkms_node.service.keys.import_export import require_exportable
from qkms_node.service.ledger.freshness import LINEARIZABLE


class ExportableKeys(KeyUseCases):
    """Exports material in clear. Methods raise QkmsError."""

    def export(self, principal: str, key_id: str, number: int, *, hmac_key: bool = False) -> bytes:
        """Returns the material of a version. `hmac_key`: the key of its HMACs instead."""
        selection, _ = self._admit(principal, "keys.export", key_id, number, LINEARIZABLE)
        used = self._versions.to_export(selection, WITH_HMAC_KEY if hmac_key else ALGORITHMS)
        require_exportable(used.key)
        if hmac_key:
            return read_hmac_key(used)
        return bytes(encode_material(used.key.algorithm, used.material))
