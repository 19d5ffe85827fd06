"""Link to a KME over ETSI GS QKD 014 v1.1.1: POST with JSON over `http.client`.

Sends exactly what the standard defines; `reading` checks the responses. Requests are not retried (see
`http.client`). Not supported: the GET forms of enc_keys and dec_keys (some KMEs ignore their parameters) and
additional slave SAEs.
"""

from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote

import msgspec

from qkms_qkd.etsi014.messages import KeyId, KeyIds
from qkms_qkd.etsi014.reading import order_collected, read_drawn, read_keys, read_status
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.link import LinkStatus, QkdKey

_API_PATH = "/api/v1/keys"


def strip_api_path(url: str) -> str:
    """Returns a KME's URL without the standard's path, which vendors often include."""
    return url.rstrip("/").removesuffix(_API_PATH)


class Etsi014Link:
    """The link from `local_sae` to `peer_sae` through the KME `kme_id` at `url`; satisfies Link.

    `ca`, `certificate` and `private_key` are PEM paths; `timeout_s` bounds each handshake and response.
    `kme_identity`, `old_ciphers`, `require_hybrid`: see `http.client.KmeHttpClient`. `peer_name`: the peer's SAE
    id at this KME, if it differs. Raises TlsFilesError.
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
        self._kme = KmeHttpClient(
            kme_id,
            f"{strip_api_path(url)}{_API_PATH}/{quote(peer_name or peer_sae, safe='')}",
            TlsFiles(Path(ca), Path(certificate), Path(private_key)),
            timeout_s,
            kme_identity,
            old_ciphers=old_ciphers,
            require_hybrid=require_hybrid,
        )

    async def status(self) -> LinkStatus:
        """The KME's status of the link. Raises LinkError."""
        response = await self._kme.request("GET", "status")
        return read_status(self.kme_id, self.peer_sae, response)

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Exactly `number` fresh keys of `size_bits`, as master (enc_keys). Raises LinkError."""
        body = msgspec.json.encode({"number": number, "size": size_bits})
        response = await self._kme.request("POST", "enc_keys", body=body)
        return read_drawn(self.kme_id, response, number, size_bits)

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """The keys of these ids, in this order, as slave (dec_keys). Raises LinkError."""
        body = msgspec.json.encode(KeyIds([KeyId(key_id) for key_id in key_ids]))
        response = await self._kme.request("POST", "dec_keys", body=body)
        return order_collected(self.kme_id, read_keys(self.kme_id, response, size_bits), key_ids)

    async def close(self) -> None:
        """Closes the connections to the KME."""
        await self._kme.close()
