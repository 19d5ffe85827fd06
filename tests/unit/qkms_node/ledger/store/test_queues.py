"""Queues against a plain dict, with records in memory and in files: contents, order, captures, checksum."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from qkms_node.ledger.store import queues
from qkms_node.ledger.store.queues import Keep, Queue, in_memory
from qkms_node.ledger.store.tables import Sum, encode, prefix_of
from qkms_node.service.ledger.scratch_files import Scratch

ID = UUID("0af1c0de-0000-4000-8000-000000000000")
# One has an encoding as long as that of a UUID, and one could be confused with the bytes of a UUID.
KEYS = st.sampled_from([str(ID), str(UUID(int=ID.int + 1)), str(ID).upper(), "a", "b", "x" * 15, "x" * 16])


@pytest.fixture(autouse=True, scope="module")
def _short_blocks() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(queues, "BLOCK", 4)
        yield


@pytest.fixture(params=["memory", "files"])
def keep(request: pytest.FixtureRequest, tmp_path: Path) -> Keep:
    return in_memory if request.param == "memory" else Scratch(tmp_path).keep


def rows(captured: Iterator[Any]) -> list[bytes]:
    return [encode(row) for row in captured]


@settings(deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps=st.lists(st.one_of(KEYS, st.sampled_from(["oldest", "oldest", "capture"])), max_size=60))
def test_a_queue_behaves_like_an_ordered_dict(keep: Keep, steps: list[str]) -> None:
    queue: Queue[str, int] = Queue(int, keep)
    total = Sum()
    queue.attach("t", total)
    model: dict[str, int] = {}
    captures: list[tuple[Iterator[Any], list[bytes]]] = []
    for number, step in enumerate(steps):
        if step == "capture":
            captures.append((queue.capture(), [encode(item) for item in model.items()]))
        elif step != "oldest":
            queue[step] = model[step] = number
        elif model:
            assert queue.oldest() == next(iter(model.values()))
            queue.drop_oldest()
            del model[next(iter(model))]
        assert queue.oldest() == next(iter(model.values()), None)
    assert list(queue.items()) == list(model.items())
    assert len(queue) == len(model)
    assert all(queue.get(key) == model.get(key) for key in (*model, str(ID), "a", "absent"))
    wanted = Sum()
    for item in model.items():
        wanted.add(prefix_of("t"), item)
    assert total == wanted
    assert [rows(captured) for captured, _ in captures] == [given for _, given in captures]


def test_only_the_oldest_item_can_be_removed() -> None:
    queue: Queue[str, int] = Queue(int)
    queue["a"] = 1
    queue["b"] = 2
    with pytest.raises(KeyError, match="not the oldest"):
        del queue["b"]
    with pytest.raises(KeyError, match="absent"):
        queue["absent"]
    del queue["a"]
    assert list(queue) == ["b"]


def test_files_are_deleted_with_their_last_block(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("qkms_node.service.ledger.scratch_files.FILE_BYTES", 200)

    def opened() -> int:
        open_files = (fd.readlink() for fd in Path("/proc/self/fd").iterdir() if fd.is_symlink())
        return sum(name.is_relative_to(tmp_path) for name in open_files)

    queue: Queue[int, bytes] = Queue(bytes, Scratch(tmp_path).keep)
    for number in range(100):
        queue[number] = bytes(50)
    assert list(tmp_path.iterdir()) == [], "the files are unlinked"
    before = opened()
    captured = queue.capture()
    assert before > 10
    for _ in range(90):
        queue.drop_oldest()
    assert opened() == before, "a capture still reads them"
    assert len(rows(captured)) == 100
    del captured
    assert opened() <= 3


def test_a_queue_is_dismantled_in_steps() -> None:
    queue: Queue[int, int] = Queue(int)
    for number in range(400):
        queue[number] = number
    assert sum(1 for _ in queue.dismantle()) > 400 // queues.BLOCK + 200


def test_a_capture_yields_rows_of_a_snapshot() -> None:
    queue: Queue[str, int] = Queue(int)
    queue["a"] = 1
    assert msgspec.msgpack.decode(rows(queue.capture())[0]) == ["a", 1]
