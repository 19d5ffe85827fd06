"""Link to a KME over SKIP (draft-cisco-skip-02): GET over `http.client`, one key per request.

In SKIP a system is a key provider. `peer_name` is the system id of the peer's key provider, by default the peer's
SAE id, because some KMEs name encryptors instead. SKIP cannot request several keys at once, so `draw` and
`collect` send one request after another. If one fails, the keys before it are lost, as after any lost response.
Not supported: TLS-PSK (certificates serve instead), and /entropy, which the node does not need.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote

from qkms_qkd.errors import LinkError
from qkms_qkd.grades import UNKNOWN
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.link import LinkStatus, QkdKey
from qkms_qkd.skip.messages import DEFAULT_BITS
from qkms_qkd.skip.reading import read_key, read_new_key, read_status


class SkipLink:
    """The link from `local_sae` to `peer_sae` through the KME `kme_id` at `url`; satisfies Link.

    Parameters as of `etsi014.client.Etsi014Link`. Raises TlsFilesError.
    """

    def __init__(
        self,
        *,
        kme_id: str,
        url: str,
        local_sae: str,
        peer_sae: str,
        ca: str | Path,
        certificate: str | Path,
        private_key: str | Path,
        timeout_s: float = 5.0,
        kme_identity: str | None = None,
        old_ciphers: bool = False,
        require_hybrid: bool = False,
        peer_name: str | None = None,
    ) -> None:
        self.kme_id = kme_id
        self.local_sae = local_sae
        self.peer_sae = peer_sae
        self._peer_name = peer_name or peer_sae
        self._default_grade = ""
        files = TlsFiles(Path(ca), Path(certificate), Path(private_key))
        self._kme = KmeHttpClient(
            kme_id, url, files, timeout_s, kme_identity, old_ciphers=old_ciphers, require_hybrid=require_hybrid
        )

    async def status(self) -> LinkStatus:
        """The KME's status, from its capabilities. Raises LinkError."""
        response = await self._kme.request("GET", "capabilities")
        status = read_status(self.kme_id, self._peer_name, DEFAULT_BITS, response)
        # Only the capabilities show that a KME is a cluster, whose keys should have a grade.
        self._default_grade = UNKNOWN if status.grade else ""
        return replace(status, peer_sae=self.peer_sae)

    async def draw(self, number: int = 1, size_bits: int = DEFAULT_BITS) -> list[QkdKey]:
        """Exactly `number` fresh keys of `size_bits`, as master. Raises LinkError."""
        query = {"remoteSystemID": self._peer_name, "size": str(size_bits)}
        keys: list[QkdKey] = []
        for _ in range(number):
            key = read_new_key(self.kme_id, await self._kme.request("GET", "key", query=query), size_bits)
            if key.key_id.lower() in {known.key_id.lower() for known in keys}:
                raise LinkError(
                    self.kme_id, "KEY_REPLAYED", f"key {key.key_id} was delivered twice; it was not used"
                )
            keys.append(self._add_grade(key))
        return keys

    async def collect(self, key_ids: Sequence[str], size_bits: int = DEFAULT_BITS) -> list[QkdKey]:
        """The keys of these ids, in this order, as slave. Raises LinkError."""
        query = {"remoteSystemID": self._peer_name}
        keys: list[QkdKey] = []
        for key_id in key_ids:
            path = f"key/{quote(key_id, safe='')}"
            response = await self._kme.request("GET", "key", path=path, query=query)
            keys.append(self._add_grade(read_key(self.kme_id, response, key_id, size_bits)))
        return keys

    async def close(self) -> None:
        """Closes the connections to the KME."""
        await self._kme.close()

    def _add_grade(self, key: QkdKey) -> QkdKey:
        return replace(key, grade=key.grade or self._default_grade)
