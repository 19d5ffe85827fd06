"""The `detail` of a mutation's audit record: the arguments that a restore needs to apply the mutation again.

It is part of the hashed record, so its content for a command must never change. Records have it from cluster
version 8 on. It holds no secret and no labels.
"""

import json
from typing import Any

import msgspec

from qkms_node.ledger import commands as c

MAX_BYTES = 8 * 1024
"""A larger detail is left out: every node keeps the latest records in memory."""

_FIELDS: dict[type[c.AnyCommand], tuple[str, ...]] = {
    c.DestroyVersion: ("grace_ms",),
    c.ConfigureKey: ("changes", "exportable", "allow_plaintext_backup"),
    c.TrimKey: ("min_available", "grace_ms"),
    c.DiscardKey: ("grace_ms",),
    c.RecoverKey: ("delete_ms",),
    c.PurgeKey: ("delete_ms",),
    c.EnableMount: ("shown",),
    c.TuneMount: ("shown", "disable_upsert"),
    c.CompromiseVersion: ("reason",),
    c.CreatePolicy: ("description", "rules"),
    c.UpdatePolicy: ("description", "rules"),
    c.CreateRole: ("description", "principals", "policies"),
    c.UpdateRole: ("description", "principals", "policies"),
    c.CreateIssuer: ("settings",),
    c.UpdateIssuer: ("changes", "revoke_logins"),
    c.CreateToken: ("principal",),
    c.RenewToken: ("ttl_ms",),
}


def build_detail(command: c.AnyCommand) -> dict[str, Any] | None:
    """The detail of a command, as JSON values; None if it has none, or one above MAX_BYTES."""
    match command:
        case c.UpdateKey():
            fields: dict[str, Any] = {"changes": msgspec.structs.replace(command.changes, labels=None)}
        case c.RotateKey() | c.StageVersion() | c.ImportVersion():
            fields = {"version": command.new.version}
        case c.StagePartnerVersion(partner=partner):
            fields = {"version": command.new.version, "partner": partner.partner_id, "key_ID": partner.qkd_key_id}
        case c.ImportKey():
            fields = {"version": command.versions[-1].version}
            if command.when_present is c.WhenPresent.REPLACE:
                fields["grace_ms"] = command.grace_ms
        case c.RecoverVersions():
            numbers = [each.version for each in command.versions]
            fields = {"versions": numbers, "replace_destroyed": command.replace_destroyed}
        case c.ChangeObject():
            fields = {"restrictions": command.record.restrictions, "is_note": bool(command.request.forget)}
        case c.SetRecovery() if command.secret:
            fields = {"has_secret": True}
        case c.ReportBackup():
            fields = {"recovery_set": command.recovery_set, "sha256": command.sha256.hex()}
        case _ if type(command) in _FIELDS:
            fields = {name: getattr(command, name) for name in _FIELDS[type(command)]}
        case _:
            return None
    detail: dict[str, Any] = msgspec.to_builtins(fields)
    return detail if len(json.dumps(detail, separators=(",", ":"))) <= MAX_BYTES else None
