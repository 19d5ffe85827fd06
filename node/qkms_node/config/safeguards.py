"""Finds the settings of a node that give up a protection of SECURITY.md, or leave an optional one unused. Pure."""

from collections.abc import Iterator

from qkms.findings import Report, report_all
from qkms.sentences import Text, add_setting
from qkms_node.config.node import Config
from qkms_node.config.partners import PartnerSection
from qkms_node.config.qkd import QkdSection

NO_ADMINISTRATOR = add_setting(
    "access.admin",
    Text(
        "is empty, so nobody can manage access unless a policy in the ledger allows it",
        "name an operator's principal",
    ),
)


def check_safeguards(config: Config) -> Iterator[Report]:
    """Each message begins with its field."""
    if not config.access.admin and not config.me.witness:
        yield Report("no-administrator", NO_ADMINISTRATOR)
    qkd = config.qkd if config.root.policy != "pqc_only" else None
    yield from report_all("safeguard-off", *_list_disabled(config, qkd))
    if qkd is not None:
        yield from report_all("qkd-not-strict", ". ".join(_list_unused(config, qkd)))


def _list_disabled(config: Config, qkd: QkdSection | None) -> Iterator[str]:
    if config.audit.on_failure == "warn":
        yield "audit.on_failure is warn, so keys are used without a record while the audit log fails"
    for name, section in (*config.listener_sections, ("metrics", config.metrics)):
        if section is not None and section.legacy_ciphers:
            yield f"{name}.legacy_ciphers is set, so a later theft of the listener's key may reveal recorded calls"
    for partner in config.partners:
        yield from _list_partner_risks(partner)
    if qkd is None:
        return
    if config.raft.link_keys == "off":
        yield "raft.link_keys is off, so Raft's traffic between sites is protected by TLS alone, without QKD"
    if qkd.allow_relays:
        yield "qkd.allow_relays is set, so the operators of relays see the QKD keys of the root"
    if not qkd.check_erasure:
        yield "qkd.check_erasure is false, so it is unknown whether the KME erases the QKD keys of fresh keys"
    if qkd.allow_shared_kme:
        yield "qkd.allow_shared_kme is set, so a link counts as QKD even if one KME serves both ends"
    for field in ("on_qber_rise", "on_telemetry_loss"):
        if getattr(qkd.alarms, field) == "report":
            yield f"qkd.alarms.{field} is report, so a link's keys are used while somebody may be listening"
    if any(kme.old_ciphers for kme in qkd.sources):
        yield "qkd.old_ciphers is set, so a later theft of the KME's key may reveal recorded QKD keys"


def _list_partner_risks(partner: PartnerSection) -> Iterator[str]:
    shared = f"the keys that are shared with {partner.id}"
    if partner.allow_relays:
        yield f"partners.allow_relays is set, so the operators of relays know {shared}"
    if partner.allow_shared_kme:
        yield f"partners.allow_shared_kme is set, so {shared} may cross no QKD link"
    for field in ("on_qber_rise", "on_telemetry_loss"):
        if getattr(partner.alarms, field) == "report":
            yield f"partners.alarms.{field} is report, so {shared} are drawn while somebody may be listening"
    if partner.old_ciphers:
        yield f"partners.old_ciphers is set, so a later theft of the KME's key may reveal {shared}"


def _list_unused(config: Config, qkd: QkdSection) -> Iterator[str]:
    if config.raft.link_keys == "prefer_qkd":
        yield "raft.link_keys is prefer_qkd, so Raft falls back to TLS alone when QKD keys are missing"
    kmes = [kme for kme in qkd.sources if kme.protocol != "files"]
    if kmes and qkd.alarms.qber_baseline is None:
        yield (
            "qkd.alarms.qber_baseline is unset, so a tap that grows slowly would pass as normal noise. "
            "Set it once you know the link's usual error rate"
        )
    if any(kme.ca is not None and kme.kme_identity is None for kme in kmes):
        yield "qkd.kme_identity is unset, so the KME's CA could let another server impersonate the KME"
