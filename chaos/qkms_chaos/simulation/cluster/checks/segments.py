"""The eavesdropper's copies of all segments, and its attempts to decrypt them."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import product

from qkms.crypto import segment
from qkms.crypto.backup import unwrap_file_key
from qkms.crypto.kem import HybridPrivateKey
from qkms.errors import BackupRejected, SealedRejected
from qkms.v1 import cluster_pb2 as pb
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.keys.secret import SECRET_BYTES, RootSecret
from qkms_node.service.backups.buffer import Waiting
from qkms_node.service.backups.segment_folder import OpenSegment


class CopiedSegments:
    """Has whatever a node encrypts for a segment, even if it never reaches the folder."""

    def __init__(self, runtime: Runtime) -> None:
        self._files: defaultdict[str, list[bytes]] = defaultdict(list)
        encrypt = OpenSegment.encrypt

        def copy(opened: OpenSegment, waiting: Waiting) -> bytes:
            parts = self._files[opened.stem]
            data = encrypt(opened, waiting)
            parts.append(data if parts else opened.preamble + data)
            return data

        runtime.patch(OpenSegment, "encrypt", copy)

    def decrypt(
        self, break_key: Callable[[bytes], HybridPrivateKey], secrets: Iterable[bytes], roots: Iterable[RootSecret]
    ) -> Iterator[tuple[pb.BackupHeader, bytes]]:
        """Yields the header and content of each segment that these secrets and roots decrypt, once per segment.

        It also tries zeros in place of a root's contribution to the key.
        """
        branches = [segment.derive_branch(root.reveal()) for root in roots]
        attempts = list(product(secrets, (bytes(SECRET_BYTES), *branches)))
        for name, (first, *others) in list(self._files.items()):
            encoded, preamble = segment.read_preamble(first)
            header = pb.BackupHeader.FromString(encoded)
            frames = (first[len(preamble) :], *others)
            wrapped = header.sealed_file_key
            bound = (header.cluster_id, header.recovery_set_id)
            for secret, branch in attempts:
                with suppress(SealedRejected, BackupRejected):
                    file_key = unwrap_file_key(break_key(wrapped), wrapped, *bound, secret)
                    content = b"".join(map(segment.FrameCipher(file_key, branch, preamble).decrypt, frames))
                    del self._files[name]
                    yield header, content
                    break
