"""Captures the TCP traffic between members into files, one per direction of a connection.

Reads IPv4 packets from every interface of this host (AF_PACKET, packet(7)), because both network backends carry
member traffic there: Toxiproxy on the loopback, namespaces on the bridge's veth pairs. A bridge takes packets off
before sockets for a single protocol see them, so the capture asks for all protocols. Needs CAP_NET_RAW.

Files hold payloads in order of arrival; retransmitted bytes are written once. Packets dropped by the kernel are
counted but not recovered. IPv6 is not captured, and segments are not reordered: on one host they arrive in order.
"""

import socket
import struct
import threading
import time
from collections.abc import Iterable
from contextlib import ExitStack
from math import inf
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, NamedTuple

from qkms_dev.cluster.waits import patient

_ETH_P_ALL = 0x0003
_ETH_P_IP = 0x0800
_SOL_PACKET = 263
_PACKET_STATISTICS = 6
_STATISTICS = struct.Struct("II")
_SO_RCVBUFFORCE = 33
_BUFFER_BYTES = 16 * 1024 * 1024
_LONGEST = 65_536
_NUMBERS = 1 << 32
_SYN = 0x02
_POLL_S = 0.1
_CATCHES_UP_S = 1.0
"""How long to go on reading after the end while packets keep coming."""


class CaptureNotAllowedError(Exception):
    """This process may not read packets; the message names the missing privilege."""


class Segment(NamedTuple):
    """The payload of one TCP segment with its source and target, such as `10.0.0.1:9201`.

    `number`: sequence number of the first byte; `begins`: the segment opens a connection.
    """

    source: str
    target: str
    payload: bytes
    number: int = 0
    begins: bool = False

    def beyond(self, expected: int) -> bytes:
        """The payload without retransmitted bytes; `expected` is the sequence number of the next new byte."""
        again = (expected - self.number) % _NUMBERS
        return self.payload[again:] if again < _NUMBERS // 2 else self.payload


class Capture:
    """Context manager that writes all traffic to or from `ports` into `folder`.

    `octets`: payload bytes so far; `dropped`: packets lost because they came faster than they were read. Entering
    raises CaptureNotAllowedError.
    """

    def __init__(self, ports: Iterable[int], folder: Path) -> None:
        self._ports = {str(port) for port in ports}
        self._folder = folder
        self._ends = inf
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._files: dict[tuple[str, str, str], BinaryIO] = {}
        self._expected: dict[tuple[str, str, str], int] = {}
        self.octets = 0
        self.dropped = 0

    def __enter__(self) -> Capture:
        try:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_ALL))
        except PermissionError as error:
            raise CaptureNotAllowedError("reading packets needs root or CAP_NET_RAW") from error
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        except PermissionError:  # needs CAP_NET_ADMIN; otherwise net.core.rmem_max is the limit, often 200 kB
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        self._socket.settimeout(_POLL_S)
        self._folder.mkdir(parents=True, exist_ok=True)
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ends = time.monotonic() + patient(_CATCHES_UP_S)
        self._thread.join()
        statistics = self._socket.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, _STATISTICS.size)
        _, self.dropped = _STATISTICS.unpack(statistics)
        self._socket.close()

    def _read(self) -> None:
        with ExitStack() as stack:
            while time.monotonic() < self._ends:
                try:
                    packet, (interface, protocol, direction, *_) = self._socket.recvfrom(_LONGEST)
                except TimeoutError:
                    if self._ends < inf:
                        return
                    continue
                # The loopback delivers each packet twice: outgoing and incoming.
                if protocol != _ETH_P_IP or direction == socket.PACKET_OUTGOING:
                    continue
                if (segment := tcp_segment(packet)) is not None:
                    self._keep(interface, segment, stack)

    def _keep(self, interface: str, segment: Segment, stack: ExitStack) -> None:
        ends = {end.rpartition(":")[2] for end in (segment.source, segment.target)}
        if not ends & self._ports:
            return
        way = (interface, segment.source, segment.target)
        if segment.begins:
            self._expected.pop(way, None)
        payload = segment.beyond(self._expected.get(way, segment.number))
        if not payload:
            return
        self._expected[way] = (segment.number + len(segment.payload)) % _NUMBERS
        if way not in self._files:
            path = self._folder / f"{interface}-{segment.source}-{segment.target}".replace(":", "_")
            self._files[way] = stack.enter_context(path.open("wb"))
        self._files[way].write(payload)
        self.octets += len(payload)


def tcp_segment(packet: bytes) -> Segment | None:
    """Parses the TCP segment in an IPv4 packet (RFC 791, RFC 9293); None for other packets and truncated ones."""
    if len(packet) < 20 or packet[0] >> 4 != 4 or packet[9] != socket.IPPROTO_TCP:
        return None
    start = 4 * (packet[0] & 15)
    # Short frames are padded beyond `total length`.
    segment = packet[start : int.from_bytes(packet[2:4])]
    if len(segment) < 20:
        return None
    source, target = (int.from_bytes(segment[at : at + 2]) for at in (0, 2))
    return Segment(
        f"{socket.inet_ntoa(packet[12:16])}:{source}",
        f"{socket.inet_ntoa(packet[16:20])}:{target}",
        segment[4 * (segment[12] >> 4) :],
        int.from_bytes(segment[4:8]),
        bool(segment[13] & _SYN),
    )
