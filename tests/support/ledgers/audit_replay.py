"""Backs up an in-memory ledger, changes it, and replays its audit log onto the backup."""

from ledgers.ledger_world import HOUR_MS, NODES, request, seeded
from qkms.audit import Head
from qkms.v1 import cluster_pb2 as pb
from qkms_node.ledger import commands as c
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.restore.draft import Draft
from qkms_node.service.restore.later import is_needed
from qkms_node.service.restore.replay.records import Tail
from qkms_node.service.restore.replay.run import is_relevant, replay


def begin(version=8):
    world = seeded()
    world.do(c.RaiseVersion(version))
    return world


def save(world):
    return restore(snapshot(world.state))


def catch_up(backup, world, lines=None):
    """Returns the restored ledger, as a node would read it, and the findings."""
    tail = Tail(Head(backup.audit_length, backup.audit_head), is_relevant)
    tail.extend(world.state.audit if lines is None else lines)
    position = backup.revision, backup.time_ms
    findings = replay(backup, tail.kept, world.time_ms)
    assert (backup.revision, backup.time_ms) == position
    restored = restore(snapshot(backup))
    assert not missing_record(restored)
    return restored, findings


def texts(findings):
    return {each.name: each.text for each in findings}


def change_key(world, draw):
    key = world.state.keys.get("payments")
    if key is None:
        return
    target = request(), "payments", draw.randint(1, key.version_count)
    steps = [
        c.DeactivateVersion(*target),
        c.DisableVersion(*target),
        c.EnableVersion(*target),
        c.EnableVersion(*target),
        c.CompromiseVersion(*target, "leaked"),
        c.DestroyVersion(*target, draw.choice((0, 5, HOUR_MS))),
        c.DestroyVersion(*target, 0),
        c.RestoreVersion(*target),
        c.AbortVersion(*target, "no"),
        c.DisableKey(*target[:2]),
        *[c.EnableKey(*target[:2])] * 3,
        c.DeleteKey(*target[:2]),
        c.UpdateKey(*target[:2], c.KeyChanges(min_decrypt=draw.choice((0, target[2])))),
        c.UpdateKey(*target[:2], c.KeyChanges(deletion_protection=draw.random() < 0.3)),
    ]
    match draw.randrange(10):
        case 0:
            world.rotate(key.primary)
        case 1 if key.staged:
            world.witness(key.staged, *NODES)
            world.validate(key.staged)
            world.activate(key.staged, key.primary, later_ms=31_000)
        case 1:
            world.stage_version()
        case _:
            world.do(draw.choice(steps))


def go_back(backup, world, *, lines=None, skipped=()):
    """Returns the draft of a restore to just after a backup, compared with the world's last state.

    `lines` are the audit records that have reached the folder. By default, all have.
    """
    options = pb.RestoreOptions(has_audit=True, skip_records=skipped)
    options.until.FromMilliseconds(backup.time_ms + 1)
    tail = Tail(Head(backup.audit_length, backup.audit_head), is_needed)
    tail.extend(world.state.audit if lines is None else lines)
    draft = Draft(restore(snapshot(backup)), tail, options, world.time_ms)
    draft.compare(save(world))
    assert not missing_record(draft.state)
    return draft
