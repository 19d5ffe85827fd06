"""Adapts the settings that a node inherits to its machine, and lists what the operator has to supply."""

import copy
import os
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from typing import Any

import msgspec

from qkms.addresses import is_wildcard, split_address
from qkms.fs import lookup
from qkms.fs.paths import configured_path
from qkms.fs.redaction import HIDDEN
from qkms_node.config.inheritance import (
    DATA_DIR,
    DUTIES,
    WITNESS_DUTIES,
    Inheritance,
    is_inherited,
)
from qkms_node.config.qkd import SOURCE_FIELDS
from qkms_node.config.sections import Member
from qkms_node.setup.join_input import JoinFailed, SharedConfig
from qkms_node.setup.join_listeners import Listeners, is_bound, share_machine, split_listen
from qkms_node.setup.join_overrides import Table, convert, is_path, put, take, walk
from qkms_node.setup.pods import is_mounted, is_pod
from qkms_qkd.topology.addresses import format_host, is_local

KEY_FILE = {"mode": "keyfile", "key_file": "seal.key"}
KME_FIELDS = ("kme_id", "kmes", *SOURCE_FIELDS)
"""The fields of [qkd] that belong to a site. The others tune the use of any KME."""


@dataclass(frozen=True)
class Need:
    """A file or folder that the configuration names in `field`, and that does not exist yet.

    Without `path`, the field is a URL that the cluster has withheld.
    """

    field: str
    path: Path | None = None
    is_folder: bool = False

    def __str__(self) -> str:
        return str(self.path or "the URL, which may hold a credential")


@dataclass
class Inherited:
    """The inherited sections of a new node.

    `needs`: what the node lacks. `waiting`: by duty, sections that are left out until their `Need` is met.
    `pod`: the node's id if it will run in a pod of the Helm chart, and not on this machine.
    """

    origin: str = ""
    pod: str = ""
    settings: Table = field(default_factory=dict)
    needs: list[Need] = field(default_factory=list)
    waiting: dict[str, Table] = field(default_factory=dict)
    waiting_needs: dict[str, list[Need]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Choices:
    """What the operator chose on the command line.

    Attributes:
        overrides: The values of fields, by dotted name.
        without: The duties to leave out.
        kmes: The KMEs, as fields of [qkd].
        names_kmes: Whether the operator gave the ids in `kmes`, which are otherwise defaults.
    """

    folder: Path
    overrides: Mapping[str, Any]
    without: Collection[str] = ()
    kmes: Table | None = None
    names_kmes: bool = False


def inherit(
    inheritance: Inheritance,
    shared: SharedConfig,
    choices: Choices,
    is_taken: Callable[[str, int], bool] = is_bound,
) -> Inherited:
    """Returns the seal, listeners and duties of the new node.

    A replacement gets every duty of its predecessor, and needs their files to start. Any other node starts without
    the duties whose files it lacks, but never with another seal mode. Raises JoinFailed.
    """
    me = shared.me
    result = Inherited(pod=me.id if is_pod(me) else "")
    is_successor = inheritance.origin.id == inheritance.replaces
    result.origin = inheritance.origin.id
    result.settings = _select(inheritance, me, choices, is_successor=is_successor)
    _move_paths(result.settings, inheritance, me)
    is_taken_there = (lambda _host, _port: False) if result.pod else is_taken
    result.warnings += _move_listeners(result.settings, inheritance, shared, choices, is_taken_there)
    settings = result.settings
    settings.setdefault("seal", dict(KEY_FILE))
    _override(settings, choices, me)
    if not is_successor:
        result.warnings += _postpone(result, choices)
    result.needs = list(find_needs(settings, choices.folder))
    result.warnings += _review(settings, inheritance, me, choices)
    return result


def _select(inheritance: Inheritance, me: Member, choices: Choices, *, is_successor: bool) -> Table:
    """Drops what the new node must not take over, whatever the cluster sent."""
    settings = copy.deepcopy(inheritance.settings)
    unfit = DUTIES.keys() - WITNESS_DUTIES if me.witness else set()
    has_kmes = is_successor and inheritance.origin.same_site
    if not is_successor:
        unfit.add("partners")
    if choices.kmes is None and not has_kmes:
        unfit.add("kme")
    for duty in {*choices.without, *unfit}:  # first, because they may have fields of a newer release
        _take_duty(settings, duty)
    for name, table, key, kind in walk(settings):
        if not is_inherited(name):
            raise JoinFailed(f"the cluster sent {name}, which no node inherits; join at another node")
        try:
            convert(table[key], kind)
        except msgspec.ValidationError:
            raise JoinFailed(f"the cluster sent an unreadable {name}; join at another node") from None
    if me.witness != inheritance.origin.witness:
        settings.pop("seal", None)  # a witness has no root to protect
    if choices.kmes is not None:
        qkd = settings.get("qkd", {})
        settings["qkd"] = _merge_kmes(qkd, choices.kmes, is_named=choices.names_kmes, keeps_sources=has_kmes)
    return settings


def _merge_kmes(qkd: Table, chosen: Table, *, is_named: bool, keeps_sources: bool) -> Table:
    """Returns the inherited [qkd] with the KMEs that the operator chose.

    With `keeps_sources`, a chosen KME keeps the settings of the predecessor's KME at the same URL.
    """
    tuning = {name: value for name, value in qkd.items() if name not in KME_FIELDS}
    sources = qkd.get("kmes") or [{name: value for name, value in qkd.items() if name in KME_FIELDS}]
    known = {source.get("kme_url"): source for source in sources} if keeps_sources else {}
    pairs = [(known.get(kme["kme_url"], {}), kme) for kme in chosen.get("kmes") or [chosen]]
    kmes = [old | new if is_named else new | old for old, new in pairs]
    if "kmes" in chosen:
        return tuning | {"kmes": kmes}
    return tuning | {name: value for name, value in kmes[0].items() if name != "priority"}


def _take_duty(settings: Table, duty: str) -> Table:
    """Removes a duty, and what is invalid without it; returns all that it removed."""
    taken: Table = {}
    if (value := take(settings, DUTIES[duty])) is not None:
        put(taken, DUTIES[duty], value)
    if duty == "crypto":
        take(settings, "rpc.crypto_require_hybrid")
    if "northbound" in settings and not settings["northbound"].keys() & {"etsi014", "skip"}:
        taken["northbound"] = settings.pop("northbound") | taken.get("northbound", {})
    return taken


def _move_paths(settings: Table, inheritance: Inheritance, me: Member) -> None:
    """Gives files and folders that are named after the origin the name of the new node."""
    origin = inheritance.origin
    for name, table, key, kind in walk(settings):
        if not is_path(kind) or name == "seal.module":
            continue
        parts = map(PurePath, PurePath(table[key]).parts)
        path = PurePath(
            *(me.id + part.name[len(origin.id) :] if _is_named(part, origin.id) else part for part in parts)
        )
        is_shared = path.is_absolute() and share_machine(origin.rpc_address, me.rpc_address)
        if name == "seal.key_file" and is_shared and str(path) == table[key] and origin.id != me.id:
            path = path.with_name(f"{me.id}.key")
        table[key] = str(path)


def _is_named(part: PurePath, node_id: str) -> bool:
    return node_id in (part.name, part.stem)


def _move_listeners(
    settings: Table,
    inheritance: Inheritance,
    shared: SharedConfig,
    choices: Choices,
    is_taken: Callable[[str, int], bool],
) -> Iterator[str]:
    me = shared.me
    overrides = choices.overrides
    own = {"raft.listen": me.raft_address, "rpc.listen": me.rpc_address}
    own |= {name: value for name, value in overrides.items() if name.endswith("listen")}
    try:
        host = split_listen(own["rpc.listen"])[0]
        listeners = Listeners(inheritance.origin, me, shared.cluster.members, host, own.values(), is_taken)
        for name, table, key, _ in walk(settings):
            if key.endswith("listen") and name not in overrides:
                table[key], doubt = listeners.move(table[key])
                if doubt:
                    yield f"{name}: is {table[key]}, because {doubt}"
    except ValueError as error:
        raise JoinFailed(f"a listen address is not HOST:PORT: {error}") from None


def _override(settings: Table, choices: Choices, me: Member) -> None:
    mode = choices.overrides.get("seal.mode", settings["seal"].get("mode"))
    if mode != settings["seal"].get("mode"):
        settings["seal"] = dict(KEY_FILE) if mode == "keyfile" else {}
    if mode == "peers":
        take(settings, "qkd.prefetch")
    if choices.kmes is not None:
        settings.setdefault("qkd", choices.kmes)
    for name, value in choices.overrides.items():
        put(settings, name, value)
    host, _, port = settings.get("enrol", {}).get("listen", "").rpartition(":")
    if is_wildcard(host):
        settings["enrol"].setdefault("address", f"{format_host(split_address(me.rpc_address)[0])}:{port}")


def _postpone(result: Inherited, choices: Choices) -> Iterator[str]:
    """Leaves out each duty that would keep the node from starting."""
    for need in list(find_needs(result.settings, choices.folder)):
        duty = next((duty for duty, name in DUTIES.items() if need.field.startswith(f"{name}.")), None)
        if need.field in choices.overrides or (result.pod and is_mounted(need.path, choices.folder)):
            continue
        if need.field == "seal.key_file":
            result.settings["seal"] = dict(KEY_FILE)
            yield f"seal.key_file: is beside the data, because {result.origin}'s folder {need.path} is missing"
        elif duty is not None and not any(name.startswith(f"{DUTIES[duty]}.") for name in choices.overrides):
            result.waiting.setdefault(duty, _take_duty(result.settings, duty))
            result.waiting_needs.setdefault(duty, []).append(need)


def find_needs(settings: Table, folder: Path) -> Iterator[Need]:
    """Yields what the settings name, and a node in `folder` lacks."""
    for name, table, key, kind in walk(settings):
        if not is_path(kind):
            if isinstance(table[key], str) and HIDDEN in table[key]:
                yield Need(name)
            continue
        path = _locate(folder, table[key])
        is_folder = _is_folder(key)
        if name == "seal.key_file":
            # the node creates the key
            path = path.parent
            is_folder = True
        is_own = is_folder and path.is_relative_to(folder) and not name.startswith(("qkd.", "partners."))
        if not is_own and not _exists(path):
            yield Need(name, path, is_folder)


def list_own_folders(settings: Table, folder: Path) -> list[Path]:
    """Returns the folders that the settings name inside the node's own, which `join` creates."""
    named = (
        _locate(folder, table[key]) for _, table, key, kind in walk(settings) if is_path(kind) and _is_folder(key)
    )
    return [path for path in named if path.is_relative_to(folder) and path != folder / DATA_DIR]


def list_references(settings: Table, folder: Path) -> Iterator[tuple[str, str]]:
    """Yields the field and the value of each file, library and telemetry URL that the node will use."""
    for name, table, key, kind in walk(settings):
        if is_path(kind) and not _is_folder(key):
            yield name, str(_locate(folder, table[key]))
        elif key == "url" and HIDDEN not in table[key]:
            yield name, table[key]


def _locate(folder: Path, text: str) -> Path:
    """Resolves ~ and .., with which a relative path leaves the folder."""
    return Path(os.path.normpath(configured_path(folder, text)))


def _is_folder(key: str) -> bool:
    return key.endswith(("dir", "folder"))


def _exists(path: Path) -> bool:
    try:
        return lookup.exists(path)
    except OSError:  # the node's user may be able to read it
        return True


def _review(settings: Table, inheritance: Inheritance, me: Member, choices: Choices) -> Iterator[str]:
    is_chosen = "seal.mode" in choices.overrides
    mode = settings["seal"].get("mode")
    origin = inheritance.origin
    if inheritance.replaces and inheritance.replaces != origin.id:
        yield f"the cluster does not know the settings of {inheritance.replaces}; compare this file with its own"
    if origin.witness and not (is_chosen or me.witness):
        yield f"seal.mode: is keyfile, because {origin.id} is a witness; compare this file with another member's"
    if not me.witness and (others := sorted(set(inheritance.seal_modes) - {mode, "keyfile"})):
        yield f"seal.mode: is {mode}, but other members use {' and '.join(others)}"
    for name, table, key, _ in walk(settings):
        if key == "kme_url" and choices.kmes is None and _is_left_behind(table[key], origin.rpc_address, me):
            yield f"{name}: {table[key]} was on the machine of {origin.id}; check that this node reaches it"
    had_kme = inheritance.replaces == origin.id and "qkd" in inheritance.settings
    if had_kme and "qkd" not in settings and "kme" not in choices.without:
        yield f"qkd: the KME of {origin.id} is in another site, so this node has none; see --kme-url"


def _is_left_behind(url: Any, origin_address: str, me: Member) -> bool:
    host = str(url).partition("://")[2].partition("/")[0].rsplit(":", 1)[0].strip("[]")
    is_there = is_local(host) or host == split_address(origin_address)[0]
    return is_there and not share_machine(origin_address, me.rpc_address)
