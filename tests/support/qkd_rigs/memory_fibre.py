"""An in-memory QKD network between three nodes."""

from collections.abc import Sequence

from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus, QkdKey


class Fibre:
    """All links. `down`: sites whose KME fails; `wrong`: sites whose KME delivers wrong keys.

    `qber`: of all links; None: not reported. `relays`: relays that further keys pass; `untold`: sites whose KME
    does not report them. `spent`: keys that were collected; None: they can be collected again. `gone`: sites to
    which there is no link any more.
    """

    def __init__(self) -> None:
        self.keys: dict[str, bytes] = {}
        self.spent: set[str] | None = None
        self.gone: set[str] = set()
        self.down: set[str] = set()
        self.wrong: set[str] = set()
        self.empty = False
        self.tells_count = True
        self.repeat: str = ""
        self.relays: tuple[str, ...] = ()
        self.passed: dict[str, tuple[str, ...]] = {}
        self.untold: set[str] = set()
        self.qber: float | None = 0.033

    def link(self, local: str, peer: str) -> FibreLink:
        return FibreLink(self, local, peer)


class FibreLink:
    """One end of a link."""

    def __init__(self, fibre: Fibre, local: str, peer: str) -> None:
        self._fibre = fibre
        self._kme = f"kme-of-{local}"
        self._local = local
        self.peer_sae = peer

    def _alive(self) -> None:
        if self._local in self._fibre.down:
            raise LinkError(self._kme, "KME_UNREACHABLE", "does not answer")
        if self.peer_sae in self._fibre.gone:
            raise LinkError("-", "LINK_DOWN", f"this node has no QKD link to {self.peer_sae}")

    async def status(self) -> LinkStatus:
        self._alive()
        stored = None if not self._fibre.tells_count else 0 if self._fibre.empty else 5
        return LinkStatus(
            self.peer_sae, self._kme, f"kme-of-{self.peer_sae}", 256, stored, 10, 1, qber=self._fibre.qber, up=True
        )

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        self._alive()
        if self._fibre.empty:
            raise LinkError(self._kme, "STORE_EXHAUSTED", "has no key")
        key_id = self._fibre.repeat or f"q{len(self._fibre.keys)}"
        key = self._fibre.keys.setdefault(key_id, bytes([len(self._fibre.keys) + 1]) * 32)
        self._fibre.passed.setdefault(key_id, self._fibre.relays)
        return [QkdKey(key_id, key, 0.0, self._reported(key_id))]

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        self._alive()
        if self._fibre.spent is not None:
            if not self._fibre.spent.isdisjoint(key_ids):
                raise LinkError(self._kme, "KME_UNAUTHORIZED", "answered 401")
            self._fibre.spent.update(key_ids)
        wrong = self._local in self._fibre.wrong
        keys = [bytes(32) if wrong else self._fibre.keys[i] for i in key_ids]
        return [QkdKey(i, key, relays=self._reported(i)) for i, key in zip(key_ids, keys, strict=True)]

    def _reported(self, key_id: str) -> tuple[str, ...]:
        return () if self._local in self._fibre.untold else self._fibre.passed[key_id]

    async def close(self) -> None:
        pass
