"""The cluster version: the newest version of commands and records that every member can read.

Nodes of several releases work in one cluster. Each supports all versions up to SUPPORTED, and a command is
proposed only once the cluster has the version that it needs (`required_version`). The leader raises the cluster
version when all members support a higher one. It never falls, so an older node can no longer join: it stops at the
first log entry or snapshot that it cannot read.

| version | release | adds |
|--:|---|---|
| 1 | 0.1.0-preview | |
| 2 | | messages between members: clocks, starts, disk space. Never recorded |
| 3 | | the cluster version, `required_context`, ForgetEpochs; scheduled actions run in bounded parts |
| 4 | 0.1.0 | `allow_leases` |
| 5 | 0.1.0 | access tokens |
| 6 | 0.2.0 | DeactivateVersion, SettleVersion, `Request.forget`, token limits and evictions; `schedule.cancel` |
| 7 | 0.2.0 | sites, witnesses and the root policy; roots travel hop by hop; notes between members; two alarms |
| 8 | 0.2.0 | histories, and gaps in version numbers; certificate revocations and the inventory; backup reports |
| | | the settings of members, former members, and replacements |
| 9 | 0.2.0 | more algorithms and key ids; creators of keys; the settings and formats of Vault and KMIP |
| 10 | 0.2.0 | token issuers and platform identities; lead times of keys, and the use of their older versions |
| 11 | 0.3.0 | revocations of a serial number under one CA; ValidateVersion succeeds after the activation |
| 12 | 0.4.0 | the recovery secret; RecoverVersions; doubtful versions; witnesses in Raft's configuration |
| | | 50,000 policies and roles; the time can go back; revocations of lineages that are dated in the future |
| 13 | 0.5.0 | keys shared with a partner; the last change before an accepted loss |
| | | salted versions; no rewrap to a weaker root; baselines in link alarms, alarms of former members |
| | | new voters confirm staged versions; histories start close to the clock; nodes hear that they are superseded |
| | | fresh keys for encryptors |
| 14 | 0.6.0 | everything that this release adds to commands and records |
"""

from msgspec import UNSET

from qkms.key_ids import is_basic
from qkms_node.keys.algorithms import ADDED_IN_VERSION_9
from qkms_node.keys.salt import is_salted
from qkms_node.ledger.commands import (
    AbortVersion,
    ActivateVersion,
    AddMember,
    AnyCommand,
    ChangeObject,
    ClientCommand,
    CreateKey,
    CreatePolicy,
    CreateToken,
    DrawSaeKeys,
    FinishRestore,
    ImportKey,
    ImportVersion,
    Outcome,
    PromoteMember,
    RaiseVersion,
    RecordDirectHop,
    RecoverVersions,
    ReplaceEnvelope,
    ReportLinkAlarm,
    RevokeCertificates,
    RotateKey,
    SetRecovery,
    StageRoot,
    StageVersion,
    StartHistory,
    UnknownCommand,
    UpdateKey,
    UpdatePolicy,
)
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip.records import KmipRecord
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.records import AlarmKind
from qkms_node.ledger.state import State

FIRST_RECORDED = 3
SUPPORTED = 14
SITES = 7
RECOVERY = 8
INTEGRATIONS = 9
SERVICES = 10
RELEASE_0_3 = 11
RELEASE_0_4 = 12
RELEASE_0_5 = 13
RELEASE_0_6 = 14
RESTORES = FinishRestore.FACTS.since
"""The version that any restore needs. A backup of a higher version needs that one (`roots.restore`)."""


def cluster_version(state: State) -> int:
    """The cluster version; 1 if none was recorded."""
    recorded = (version for version in range(SUPPORTED, 1, -1) if version in state.cluster_versions)
    return next(recorded, 1) if state.cluster_versions else 1


def required_version(command: AnyCommand) -> int:
    """The lowest cluster version at which every member can apply `command`."""
    return max(command.FACTS.since, _version_of_fields(command))


def _version_of_fields(command: AnyCommand) -> int:
    """The cluster version that added the newest field or value that the command uses."""
    if isinstance(command, DrawSaeKeys) and any(new.fresh for new in command.new_keys):
        return RELEASE_0_5
    if _protects_imports(command) or (isinstance(command, ReportLinkAlarm) and command.baseline is not UNSET):
        return RELEASE_0_5
    if _needs_stamps(command) or _is_shared(command):
        return RELEASE_0_5
    if isinstance(command, StartHistory) and command.base is not UNSET:
        return RELEASE_0_5
    if isinstance(command, SetRecovery) and command.secret:
        return RELEASE_0_4
    if isinstance(command, StartHistory) and command.doubtful is not UNSET:
        return RELEASE_0_4
    if isinstance(command, RevokeCertificates) and command.selector.serial and command.selector.issuer:
        return RELEASE_0_3
    if _needs_services(command):
        return SERVICES
    if _needs_integrations(command):
        return INTEGRATIONS
    if isinstance(command, AddMember) and command.replaces:
        return RECOVERY
    if _needs_sites(command):
        return SITES
    match command:
        case FinishRestore(now_ms=int()):
            return RECOVERY
        case CreateToken() if command.certificate:
            return RECOVERY
        case ClientCommand() if command.request.forget:
            return 6
        case CreateToken() if command.max_ttl_ms or command.not_after_ms or command.ca:
            return 6
        case CreateKey():
            return 4 if command.allow_leases else 3 if command.required_context else 1
        case UpdateKey(changes=changes):
            return 4 if changes.allow_leases is not None else 3 if changes.required_context is not None else 1
        case _:
            return 1


def _needs_stamps(command: AnyCommand) -> bool:
    match command:
        case RevokeCertificates():
            return command.at_most_now is not UNSET
        case ImportKey():
            return _needs_stamps(command.key)
        case (
            ChangeObject(record=record)
            | CreateKey(kmip=KmipRecord() as record)
            | RecoverVersions(key=KeyRecord(kmip=KmipRecord() as record))
        ):
            return bool(record.restrictions.from_now) or record.restrictions.activated
        case _:
            return False


def _is_shared(command: AnyCommand) -> bool:
    if isinstance(command, RecoverVersions):
        return bool(command.key.partner_id) or any(version.partner for version in command.versions)
    return False


def _protects_imports(command: AnyCommand) -> bool:
    match command:
        case ImportKey():
            return command.salts_seen is not UNSET
        case ImportVersion():
            return is_salted(command.new.check_value)
        case RecoverVersions():
            return any(
                is_salted(v.check_value) or (v.staging and v.staging.protection_grade) for v in command.versions
            )
        case _:
            return False


def _needs_services(command: AnyCommand) -> bool:
    match command:
        case CreateToken():
            return bool(command.certificate and command.certificate.platform)
        case CreateKey():
            return bool(command.allow_older_versions or command.lead_time_ms)
        case UpdateKey(changes=changes):
            return changes.allow_older_versions is not None or changes.lead_time_ms is not None
        case RotateKey(immediately=True):
            return True
        case ActivateVersion():
            return bool(command.immediately or command.automatic or command.as_rotation)
        case StageVersion() | AbortVersion():
            return bool(command.automatic)
        case _:
            return False


def _needs_integrations(command: AnyCommand) -> bool:
    match command:
        case ClientCommand() if command.request.owned:
            return True
        case UpdateKey() if command.changes.creator is not None:
            return True
        case CreateToken():
            return bool(command.options)
        case CreatePolicy() | UpdatePolicy():
            return any(rule.own_keys for rule in command.rules)
        case RotateKey() | StageVersion() | ImportVersion():
            return bool(command.new.algorithm)
        case CreateKey(kmip=KmipRecord()):
            return True
        case RecordDirectHop():
            return bool(command.commitment)
        case CreateKey():
            return bool(command.transit) or command.algorithm in ADDED_IN_VERSION_9 or not is_basic(command.key_id)
        case _:
            return False


def _needs_sites(command: AnyCommand) -> bool:
    match command:
        case AddMember():
            return bool(command.site or command.witness)
        case PromoteMember():
            return bool(command.needs_root)
        case StageRoot():
            return any(share.ends for share in command.shares.values())
        case ReportLinkAlarm():
            return command.alarm > AlarmKind.LINK_OVERLOADED
        case ReplaceEnvelope():
            return bool(command.share.ends or command.replaces)
        case _:
            return False


@applies(RaiseVersion)
def raise_version(state: State, command: RaiseVersion) -> Outcome:
    """Records a higher cluster version, and since when. Raises UnknownCommand if this node does not support it."""
    if command.version > SUPPORTED:
        raise UnknownCommand(
            f"the cluster has version {command.version}, and this node supports {SUPPORTED}; upgrade this node"
        )
    if command.version <= cluster_version(state):
        return Outcome(state.revision, note="already raised")
    if cluster_version(state) < RELEASE_0_4 <= command.version:
        exposure.start_recording(state, exposed=bool(state.backups or state.restores))
    state.cluster_versions[command.version] = state.time_ms
    return Outcome(state.revision + 1, changed=True)
