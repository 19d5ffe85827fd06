"""A backup plus frames equals the ledger, for the recorded logs of every release."""

import base64
import json
import lzma
import random
from dataclasses import replace
from pathlib import Path

import pytest

from qkms_node.ledger.apply import apply
from qkms_node.ledger.backups.frames import (
    FrameRejected,
    begin_frame,
    cut_frame,
    drop_omitted,
    merge_frame,
    read_position,
)
from qkms_node.ledger.commands import DrawSaeKeys, decode_command
from qkms_node.ledger.records import RequestRecord
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import SCALARS, TABLES, digest, restore, snapshot

LIMIT = 2**24
RECORDED = sorted((Path(__file__).parents[4] / "vectors").glob("ledger-*.json.xz"))


def copy(state):
    copied = restore(snapshot(state))
    copied.command_number = state.command_number
    drop_omitted(copied)
    return copied


def describe(state):
    tables = {name: dict(getattr(state, name).items()) for name in TABLES if name != "sae_keys"}
    scalars = [getattr(state, name) for name in (*SCALARS, "time_ms") if name != "first_event"]
    return tables, scalars, list(state.requests), list(state.due), list(state.audit), read_position(state)


def start(limit=LIMIT):
    state = State()
    begin_frame(state, limit)
    return state


def change(state, **chains):
    state.index += 1
    state.chains.update({(name, 1): text for name, text in chains.items()})


@pytest.mark.slow
def test_frames_of_two_nodes_continue_a_backup_and_hold_no_key_for_encryptors():
    rng = random.Random(0)
    overlaps = 0
    delivered = 0
    for log in json.loads(lzma.decompress(max(RECORDED, key=lambda path: path.stat().st_size).read_bytes())):
        nodes = (start(), start())
        merged = State()
        history = 0
        sealed = []
        for index, (time_ms, encoded) in enumerate(log["entries"], start=1):
            command = decode_command(base64.b64decode(encoded))
            sealed += [new.sealed for new in command.new_keys] if isinstance(command, DrawSaeKeys) else []
            for node in nodes:
                apply(node, command, time_ms)
                node.index = index
                node.command_number = 1
                if rng.random() > 0.1 or (frame := cut_frame(node)) is None:
                    continue
                delivered += len(sealed)
                assert not any(each in frame.content for each in sealed if len(each) > 8)
                if history != (history := (node.history_id, list(node.restores.values()))):
                    merged = copy(node)
                elif merged.index < index:
                    overlaps += merged.index > frame.start.index
                    merge_frame(merged, frame)
                    assert describe(merged) == describe(node)
        assert digest(restore(snapshot(merged))) == digest(merged)
    assert overlaps > 20
    assert delivered


def test_a_request_that_is_forgotten_and_remembered_again_moves_to_the_end():
    node = start()
    node.requests.update({name: RequestRecord(1, b"", b"") for name in "abc"})
    cut_frame(node)
    merged = copy(node)
    node.requests.drop_oldest()
    node.requests.drop_oldest()
    node.requests["a"] = RequestRecord(2, b"", b"")
    change(node)
    merge_frame(merged, cut_frame(node))
    assert list(merged.requests) == ["c", "a"]
    assert describe(merged) == describe(node)


def test_copies_of_a_scheduled_action_are_counted():
    node = start()
    merged = State()
    for step in (
        lambda: [node.schedule(0, "kind", "name") for _ in range(3)],
        node.take_due,
        node.forget_schedule,
    ):
        step()
        change(node)
        merge_frame(merged, cut_frame(node))
        assert describe(merged) == describe(node)


def test_too_many_changes_are_dropped_and_leave_a_gap():
    node = start(limit=2_000)
    for _ in range(100):
        change(node, a="x" * 1_000)
    assert node.changes.start is not None, "a row counts once"
    change(node, b="x" * 1_000)
    assert (node.changes.rows, cut_frame(node)) == ({}, None)
    backup = copy(node)
    change(node, c="x")
    frame = cut_frame(node)
    with pytest.raises(FrameRejected, match="does not continue"):
        merge_frame(State(), frame)
    merge_frame(backup, frame)
    assert describe(backup) == describe(node)


def test_a_node_that_starts_from_a_snapshot_continues_its_own_frames():
    node = start()
    merged = State()
    change(node, a="x")
    node.command_number = 1
    merge_frame(merged, cut_frame(node))
    assert cut_frame(node) is None
    node = restore(snapshot(node))
    begin_frame(node, LIMIT)
    change(node, b="x")
    merge_frame(merged, cut_frame(node))
    assert describe(merged) == describe(node)


def test_a_frame_of_another_branch_or_format_changes_nothing():
    node = start()
    other = State()
    change(other, lost="x")
    change(node, a="x")
    change(node, b="x")
    frame = cut_frame(node)
    before = describe(other)
    for bad, why in ((frame, "another branch"), (replace(frame, content=frame.content[:-1]), "cannot read")):
        with pytest.raises(FrameRejected, match=why):
            merge_frame(other, bad)
        assert describe(other) == before
