"""Keeps the members in a file, so that a program that starts with an old profile still finds the cluster.

The file exists only once the members differ from the profile. It is trusted no more than a node's advertisement:
the node at each address must prove its identity. A file that is damaged, or was written for other endpoints, is
ignored.
"""

import json
import logging
import os
import random
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from qkms.endpoints import hash_endpoints
from qkms.fs.atomic import replace_durably
from qkms_client.profile import Profile
from qkms_client.profile.values import is_address, is_site
from qkms_client.transport.members.directory import Directory
from qkms_client.transport.members.endpoint import Endpoint
from qkms_client.transport.members.home import Home
from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import Router

log = logging.getLogger(__name__)


class MemberFile:
    """The file of one directory; loads it at once."""

    def __init__(self, path: Path, directory: Directory, *, logs_in: bool = False) -> None:
        self._path = path
        self._logs_in = logs_in
        self._directory = directory
        self.load()

    def load(self) -> None:
        """Passes the file's members to the directory."""
        path = self._path
        directory = self._directory
        try:
            load_members(directory, json.loads(path.read_bytes()))
        except FileNotFoundError, NotADirectoryError:
            pass
        except (OSError, ValueError, RecursionError) as error:
            log.info("%s is ignored: %s", path, error)
        self._saved = dump_members(directory)

    @property
    def is_writable(self) -> bool:
        """Whether saving can succeed."""
        return os.access(self._path.parent, os.W_OK)

    def encode_changes(self) -> bytes | None:
        """Returns the new content, once after each change of the members, or of the cluster at their addresses.

        An enrolment listener or a site may be learned later than its member, and is added then.
        """
        directory = self._directory
        content = dump_members(directory)
        changed = {field for field, value in content.items() if self._saved[field] != value}
        is_needed = directory.hash != hash_endpoints(directory.configured)
        if not (
            "hash" in changed
            or ("cluster_id" in changed and self._saved["cluster_id"])
            or (is_needed and self._logs_in and "enrolment" in changed)
            or (is_needed and changed & {"site", "sites", "declared"})
        ):
            return None
        self._saved = content
        return json.dumps(content, indent=2).encode() + b"\n"

    def write(self, content: bytes) -> None:
        """Replaces the file, or logs why not."""
        try:
            replace_durably(self._path, content, 0o644)
        except OSError as error:
            log.info(
                "%s cannot be written (%s), so a restart forgets the members; set members_file in the profile",
                self._path,
                error.strerror,
            )


def list_remembered(profile: Profile) -> Mapping[str, str]:
    """The endpoints of a profile; once one of its nodes has been removed, those of the members in its file.

    A profile that has a site keeps to the members there. No witness is added, because the result goes into new
    profiles.
    """
    path = None if profile.pin_endpoints else profile.find_members_file()
    known = Nodes(profile.endpoints)
    home = Home(known, profile.site, may_leave=profile.leave_site)
    directory = Directory(Router(known), random.Random(), home)  # noqa: S311
    if path is not None:
        MemberFile(path, directory)
    if profile.endpoints.keys() <= set(directory.list_nodes()):
        return profile.endpoints
    nodes = directory.list_nodes(witnesses=False)
    return {node: known.addresses[node] for node in list(filter(home.contains, nodes)) or nodes}


def dump_members(directory: Directory) -> dict[str, Any]:
    """What another client of the same profile should know, in JSON's types."""
    members = directory.members
    return {
        "profile": directory.configured,
        "members": {node: member.address for node, member in members.items()},
        "witnesses": [node for node, member in members.items() if member.witness],
        "enrolment": _list_enrolment(directory),
        "cluster_id": directory.cluster_id,
        "names_are_ids": directory.names_are_ids,
        "hash": directory.hash,
        **_dump_sites(directory.home),
    }


def _dump_sites(home: Home) -> dict[str, Any]:
    sites = home.list_sites()
    return {
        "site": home.site,
        "sites": {node: site for node, (site, _) in sites.items()},
        "declared": [node for node, (_, is_declared) in sites.items() if is_declared],
    }


def _list_enrolment(directory: Directory) -> dict[str, str]:
    return {node: one.enrol_address for node, one in directory.members.items() if one.enrol_address is not None}


def load_members(directory: Directory, data: object) -> None:
    """The inverse of `dump_members`. Raises ValueError."""
    match data:
        case {
            "profile": dict(profile),
            "members": dict(addresses),
            "witnesses": list(witnesses),
            "cluster_id": str(cluster_id),
            "names_are_ids": bool(names_are_ids),
            "hash": int(known_hash),
            **optional,
        } if all(isinstance(address, str) for address in addresses.values()):
            if profile != directory.configured:
                raise ValueError("the profile's endpoints have changed since")
            enrolment = optional.get("enrolment", {})  # from 0.3.0 on
            if not isinstance(enrolment, dict) or not all(a == "" or is_address(a) for a in enrolment.values()):
                raise ValueError("not a list of enrolment listeners")
            site, sites, declared = _read_sites(optional)
            members = {
                node: Endpoint(
                    address,
                    node in witnesses,
                    enrol_address=enrolment.get(node),
                    site=sites.get(node),
                    is_site_declared=node in declared,
                )
                for node, address in addresses.items()
            }
            directory.home.remember(site)
            directory.record_members(members, 0, cluster_id)
            directory.names_are_ids = names_are_ids
            directory.hash = known_hash
            directory.was_remembered = bool(members)
        case _:
            raise ValueError("not a list of members")


def _read_sites(data: dict[Any, Any]) -> tuple[str, dict[str, str], list[object]]:
    """The inverse of `_dump_sites`; files before 0.4.0 have none. Raises ValueError."""
    match data.get("site", ""), data.get("sites", {}), data.get("declared", []):
        case str(site), dict(sites), list(declared) if all(map(is_site, (site or "none", *sites.values()))):
            return site, sites, declared
    raise ValueError("not a list of sites")
