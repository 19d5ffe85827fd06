"""Checks that a node has made the record of each call durable before its response leaves."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

import msgspec

from qkms.batchable import SERVICE
from qkms.v1 import crypto_pb2
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.rpc.call import ServerCall
from qkms_chaos.simulation.cluster.runtime.process import Process
from qkms_chaos.simulation.disk import Disk, Inode

_STREAMS = ("KeyService/WatchKeys", "ClusterService/Backup")


class _Record(msgspec.Struct):
    method: str
    code: str = ""
    count: int = 1


@dataclass
class _Account:
    """The audit records of one process.

    Attributes:
        read: How far each of its files has been read.
        records: By method, the number of calls and items in durable records that no response has claimed yet.
    """

    read: dict[Inode, int]
    records: Counter[str] = field(default_factory=Counter)

    def update(self, disk: Disk) -> None:
        for inode in _list_files(disk):
            begin = self.read.get(inode, 0)
            end = inode.platter.rfind(b"\n") + 1
            self.read[inode] = end
            for line in inode.platter[begin:end].splitlines():
                record = msgspec.json.decode(line, type=_Record)
                if record.code == ("STREAMING" if record.method in _STREAMS else "OK"):
                    self.records[record.method] += record.count


class Audit:
    """Checks the invariant `audited` during the run. `recovery` verifies the chains at the run's end."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._accounts: dict[Process, _Account] = {}
        self._streams: set[ServerCall] = set()  # that have responded, and so claimed their one record
        cluster.transport.observers.append(self)

    def call_began(self, node: str, call: ServerCall) -> None:
        process = self._cluster.runtime.current
        if process not in self._accounts:
            files = _list_files(process.machine.disk)
            self._accounts[process] = _Account({inode: len(inode.data) for inode in files})

    def call_ended(self, node: str, call: ServerCall) -> None:
        """Does nothing: a call without a response needs no durable record."""

    def responded(self, node: str, call: ServerCall, response: bytes) -> None:
        process = self._cluster.runtime.current
        account = self._accounts[process]
        if call in self._streams:
            return
        if call.method.endswith(_STREAMS):
            self._streams.add(call)
        for method in list_served(call.method, response):
            if not account.records[method]:
                account.update(process.machine.disk)
            if not account.records[method]:
                self._cluster.runtime.breach("audited", f"{node} served {method} before its record was durable")
            account.records[method] -= 1


def list_served(path: str, response: bytes) -> Iterator[str]:
    """Yields the method of each successful answer in a response."""
    if path.endswith(("/Batch", "/Stream")):
        is_batch = path.endswith("/Batch")
        message = (crypto_pb2.BatchResponse if is_batch else crypto_pb2.StreamResponse).FromString(response)
        for answer in message.answers if isinstance(message, crypto_pb2.BatchResponse) else [message.answer]:
            listed = [part.answer for part in answer.listed.parts for _ in part.positions]
            for each in listed or [answer]:
                kind = getattr(each, each.WhichOneof("answer") or "status").DESCRIPTOR.name
                if kind != "Status":
                    yield f"{SERVICE.rpartition('.')[2]}/{kind.removesuffix('Response')}"
    elif not path.endswith(("/GetStatus", "/ListEndpoints")):  # which are served even if the audit fails
        yield path.rpartition(".")[2]


def _list_files(disk: Disk) -> list[Inode]:
    return [inode for name, inode in disk.names.items() if "/audit/calls-" in name]
