"""Works out the settings that a lost node would have in the place of its successor. Pure.

Suppose that node-1 at 10.0.0.1 served Vault's API at 10.0.0.1:8200, and its successor is at 10.0.1.1. The result
then has 10.0.1.1:8200. Wherever the successor's value means the same as the lost one, the result has the
successor's. So a faithful successor equals the result, and any other can take its values from it.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from qkms_node.config.node import Config
from qkms_node.config.qkd import SOURCE_FIELDS, QkdSection
from qkms_node.config.sections import Member
from qkms_qkd.topology.addresses import is_local, parse_ip

_WILDCARDS = ("[::]", "0.0.0.0")  # noqa: S104
_OWN_LISTENERS = ("raft.listen", "rpc.listen", "rpc.crypto_listen", "enrol.listen", "metrics.tls_listen")
"""For a node with a host name, `init` binds these to every address, and `join` to that name."""


@dataclass(frozen=True)
class Move:
    """A lost node and its successor.

    Attributes:
        sae_ids: The new SAE id of each lost member, by its old one.
        renames_kmes: Whether the new cluster has chosen its own names for the KMEs.
    """

    old: Member
    new: Member
    sae_ids: Mapping[str, str]
    renames_kmes: bool = False


def relocate(lost: Config, present: Config, move: Move) -> Config:
    """Returns the settings of `lost` for the node that now has `present`."""
    if lost.qkd and present.qkd:
        lost = replace(lost, qkd=_match_form(lost.qkd, present.qkd))
    if lost.enrol and present.enrol and present.enrol.address and not lost.enrol.address:
        lost = replace(lost, enrol=replace(lost.enrol, address=lost.enrol.listen))
    moved: Config = _relocate("", lost, present, move)
    return moved


def ignore_order(value: Any) -> Any:
    """Returns a value that is equal for settings that differ only in the order of their lists."""
    match value:
        case Struct():
            return ignore_order(asdict(value))
        case dict():
            return frozenset((name, ignore_order(each)) for name, each in value.items())
        case tuple():
            return frozenset(map(ignore_order, value))
    return value


def _match_form(lost: QkdSection, present: QkdSection) -> QkdSection:
    """A single KME can be described in [qkd] or in [[qkd.kmes]]. Chooses the form that `present` has."""
    fields = ("kme_id", *SOURCE_FIELDS)
    if present.kmes and lost.kme_id:
        return replace(lost, kmes=lost.sources, **{name: getattr(QkdSection(), name) for name in fields})
    if not present.kmes and len(lost.kmes) == 1 and lost.kmes[0].timeout_ms is None:
        return replace(lost, kmes=(), **{name: getattr(lost.kmes[0], name) for name in fields})
    return lost


def _relocate(name: str, lost: Any, present: Any, move: Move) -> Any:
    """`name` is the dotted name of the setting, without the positions in lists."""
    field = name.rpartition(".")[2]
    is_qkd = name.startswith("qkd.")
    if ignore_order(lost) == ignore_order(present):
        return present
    match lost:
        case Struct():
            fields = {
                each: _relocate(f"{name}.{each}".lstrip("."), value, getattr(present, each, None), move)
                for each, value in asdict(lost).items()
            }
            return replace(lost, **fields)
        case tuple():
            others = dict(enumerate(present or ()))
            return tuple(_relocate(name, each, others.get(i), move) for i, each in enumerate(lost))
        case Path() if is_qkd and present and not (lost.is_absolute() or present.is_absolute()):
            return present  # `init` names its copies of a KME's files itself
        case Path():
            own_name = rf"(?<![^/]){re.escape(move.old.id)}(?![^/.])"
            return Path(re.sub(own_name, move.new.id, str(lost)))
        case dict() if name == "raft.dial" and move.old.raft_address != move.new.raft_address:
            return present
        case dict() if is_qkd and field == "peer_ids":
            return {move.sae_ids.get(sae_id, sae_id): alias for sae_id, alias in lost.items()}
        case str() if is_qkd and field == "peers":
            return move.sae_ids.get(lost, lost)
        case str() if is_qkd and field == "kme_id" and move.renames_kmes:
            return present or lost
        case str() if field.endswith(("listen", "address")) and re.fullmatch(r".+:[0-9]{1,5}", lost):
            fitting = _list_addresses(name, lost, move)
            return present if present in fitting else fitting[0]
        case str() if field.endswith("url"):  # a KME may have moved with the node's machine
            old, new = (f"//{_split(each.rpc_address)[0]}:" for each in (move.old, move.new))
            return present if present == lost.replace(old, new) else lost
    return lost


def _list_addresses(name: str, lost: str, move: Move) -> list[str]:
    """Returns the addresses that mean the same at the new node as `lost` did at the old one, the best first."""
    host, port = _split(lost)
    side = "raft_address" if name.startswith("raft.") else "rpc_address"
    old_host, old_port = _split(getattr(move.old, side))
    new_host, new_port = _split(getattr(move.new, side))
    hosts = [host]
    if host in _WILDCARDS:
        hosts += [*_WILDCARDS, *[new_host] * _is_name(old_host)]
    elif host == old_host:
        hosts = [new_host, *_WILDCARDS * (_is_name(new_host) and name in _OWN_LISTENERS)]
        if name == "metrics.listen" and not is_local(new_host.strip("[]")):
            hosts = [host, "127.0.0.1"]
    shifted = port + new_port - old_port
    ports = [shifted, port] if port and 0 < shifted < 2**16 else [port]
    return [f"{each}:{number}" for each in hosts for number in ports]


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def _is_name(host: str) -> bool:
    return parse_ip(host.strip("[]")) is None
