"""The protection grade of a version: the grade of the weakest root that it has been under.

For a version that the cluster generated, this is simply its grade. The grade IMPORTED says only where a version
comes from. So from cluster version 13 on, the record of an imported version stores the protection grade too, as
does that of a version that is shared with a partner.

For an earlier import, the protection grade is derived from the times of the epochs. Earlier releases moved such a
version to every new root, so it has been under each root that was active since its import.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.ledger.roots.records import RootRecord


def find_protection_grade(roots: Mapping[int, RootRecord], version: VersionRecord) -> Grade:
    """Returns the version's protection grade, which is never IMPORTED. If it cannot be determined, it is PQC."""
    staging = version.staging
    if not _is_from_outside(version):
        return version.grade
    if staging is None:
        return Grade.PQC
    if staging.protection_grade:
        return staging.protection_grade
    root = roots.get(version.epoch)
    while root is not None and root.grade is not Grade.PQC and root.activate_ms >= staging.stage_ms:
        root = roots.get(root.base_epoch)
    return Grade.PQC if root is None else root.grade


def with_protection_grade(version: VersionRecord, grade: Grade) -> VersionRecord:
    """Records the protection grade of an imported or shared version; returns any other as it is."""
    if not _is_from_outside(version) or version.staging is None:
        return version
    return replace(version, staging=replace(version.staging, protection_grade=grade))


def record_protection_grade(roots: Mapping[int, RootRecord], version: VersionRecord) -> VersionRecord:
    """Records the present protection grade, before the version leaves its epoch."""
    return with_protection_grade(version, find_protection_grade(roots, version))


def _is_from_outside(version: VersionRecord) -> bool:
    return version.grade is Grade.IMPORTED or version.partner is not None


def is_weaker(root: RootRecord, than: RootRecord) -> bool:
    """Whether a root lacks a source of secrecy that another has."""
    return not satisfies(root.grade, than.grade)
