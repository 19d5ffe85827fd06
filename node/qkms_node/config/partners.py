"""The section about partners: other organisations with which a node shares a QKD link."""

from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Annotated

import msgspec

from qkms.fs.bounded import read_file
from qkms_node.config.fields import ConfigError, KmeName, Milliseconds, Name
from qkms_node.config.qkd import SOURCE_FIELDS, AlarmsSection, QkdSection, SaeId, SourceFields, check_qkd

_SHARED_FIELDS = ("kme_id", "max_qber", "allow_relays", "allow_shared_kme", "timeout_ms", "poll_ms", "alarms")


class PartnerSection(SourceFields, frozen=True, kw_only=True):
    """[[partners]] the QKD link to another organisation. It needs no [qkd], and takes no setting from there.

    A link to a KME needs a `certificate` that this node uses for nothing else.
    """

    id: Name
    """Name of the partner in commands and access rules."""
    sae_id: SaeId
    """SAE id of the partner."""
    local_sae_id: SaeId
    """SAE id of this end, which the KME derives from `certificate`. Must not be that of a member."""
    kme_id: KmeName
    """Name of the KME at this end."""
    max_qber: Annotated[float, msgspec.Meta(gt=0, le=0.11)] = 0.11
    """Keys are refused while the link has a higher QBER."""
    allow_relays: bool = False
    """Whether keys that trusted relays have seen may be used. Each relay then knows the shared key."""
    allow_shared_kme: bool = False
    """Whether keys are used although the KMEs at both ends have the same id."""
    timeout_ms: Milliseconds = 3_000
    """Time for each handshake and response of the KME."""
    poll_ms: Milliseconds = 2_000
    """Interval between two samples of the link."""
    alarms: AlarmsSection = AlarmsSection()

    @property
    def link(self) -> QkdSection:
        """The same settings as a [qkd] section."""
        return QkdSection(**{name: getattr(self, name) for name in (*SOURCE_FIELDS, *_SHARED_FIELDS)})


def find_borrowed_sae(partner: PartnerSection, member_saes: Iterable[str], qkd: QkdSection | None) -> str:
    """An SAE id of the link that also names a member; empty if there is none.

    With such an id, callers could collect the QKD keys that protect a root, Raft or an encryptor's key.
    """
    aliases = [alias for kme in (qkd.sources if qkd else ()) for alias in kme.peer_ids.values()]
    taken = {sae.lower() for sae in (*member_saes, *aliases)}
    used = partner.sae_id, partner.local_sae_id, *partner.peer_ids.values()
    return next((sae for sae in used if sae.lower() in taken), "")


def check_partners(
    path: Path,
    partners: Collection[PartnerSection],
    member_saes: Collection[str],
    qkd: QkdSection | None,
    certificate: Path,
) -> None:
    """Validates [[partners]]. `certificate`: the node's own. Raises ConfigError."""
    earlier: list[PartnerSection] = []
    for i, partner in enumerate(partners):
        where = f"{path}: partners[{i}]"
        try:
            check_qkd(path, partner.link)
        except ConfigError as error:
            raise ConfigError(str(error).replace(f"{path}: qkd", where, 1)) from None
        for field in ("id", "sae_id"):
            if any(getattr(other, field) == getattr(partner, field) for other in earlier):
                raise ConfigError(f"{where}.{field}: {getattr(partner, field)} is used twice")
        if partner.sae_id == partner.local_sae_id:
            raise ConfigError(f"{where}.local_sae_id: must differ from sae_id, which names the partner")
        if sae := find_borrowed_sae(partner, member_saes, qkd):
            raise ConfigError(f"{where}: {sae} is the SAE id of a member; give both ends of this link their own")
        for problem in _find_shared_sources(partner, qkd, certificate):
            raise ConfigError(f"{where}.{problem}, so that the link cannot fetch the cluster's own QKD keys")
        earlier.append(partner)


def _find_shared_sources(partner: PartnerSection, qkd: QkdSection | None, certificate: Path) -> Iterator[str]:
    own = qkd.sources if qkd else ()
    if partner.folder is not None:
        if any(kme.folder and kme.folder.resolve() == partner.folder.resolve() for kme in own):
            yield "folder: must differ from that in [qkd]"
    elif partner.certificate is None:
        yield "certificate: is required: this end needs an SAE of its own"
    elif any(_is_copy(partner.certificate, each) for each in (certificate, *(kme.certificate for kme in own))):
        yield "certificate: must differ from those in [tls] and [qkd]"


def _is_copy(one: Path, other: Path | None) -> bool:
    try:
        return other is not None and read_file(one) == read_file(other)
    except OSError:  # reported when the file is used
        return one == other
