"""A node refuses a msgspec that encodes differently, and the samples cover what the ledger uses."""

import subprocess
import sys
import tomllib
from pathlib import Path

import msgspec
import pytest
from msgspec import inspect

from qkms_node.ledger.commands import COMMANDS, Outcome
from qkms_node.ledger.records import EventRecord
from qkms_node.ledger.state import Due
from qkms_node.ledger.store import known_encodings
from qkms_node.ledger.store.known_encodings import KNOWN_GOOD, EncodingChanged, check_encoding, list_samples
from qkms_node.ledger.store.snapshot import TABLES
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster

SORTING_MSGSPEC = """
import functools, msgspec
msgspec.msgpack.Encoder = functools.partial(msgspec.msgpack.Encoder, order="deterministic")
from qkms.cli.entry_points import qkms_node
qkms_node()
"""


def list_features(types):
    features = set()
    seen = set()
    waiting = list(inspect.multi_type_info(types))
    while waiting:
        kind = waiting.pop()
        features.add(type(kind).__name__)
        if isinstance(kind, inspect.EnumType):
            features.add(kind.cls.__base__.__name__)
        if isinstance(kind, inspect.StructType) and kind.cls not in seen:
            seen.add(kind.cls)
            config = kind.cls.__struct_config__
            features.add(("layout", config.array_like, config.omit_defaults, type(config.tag)))
            for field in msgspec.structs.fields(kind.cls):
                features.add(("renamed", field.name != field.encode_name))
                if config.omit_defaults and not field.required:
                    default = msgspec.Struct if isinstance(field.default, msgspec.Struct) else type(field.default)
                    features.add(("omitted", default, field.default_factory))
            waiting += [field.type for field in kind.fields]
        waiting += [getattr(kind, name) for name in ("item_type", "key_type", "value_type") if hasattr(kind, name)]
        waiting += [*getattr(kind, "types", ()), *getattr(kind, "item_types", ())]
    return features


def test_the_installed_msgspec_passes():
    check_encoding()


def test_the_error_recommends_a_locked_version():
    packages = tomllib.loads((Path(__file__).parents[4] / "uv.lock").read_text())["package"]
    assert [each["version"] for each in packages if each["name"] == "msgspec"] == [KNOWN_GOOD]


def test_the_samples_have_every_feature_of_records_and_commands():
    used = list_features(
        [*COMMANDS, Outcome, EventRecord, Due, *(kind for row in TABLES.values() for kind in row)]
    )
    assert not used - list_features([kind for _, kind, _, _ in list_samples()])


@pytest.mark.parametrize(
    ("old", "new", "feature"),
    [
        ("cb3ff0000000000000", "ca3f800000", "floats"),
        ("cd0100", "d10100", "integers"),
        ("d920", "da0020", "strings"),
        ("a174a164a17201", "a17201a174a164", "commands"),
    ],
)
def test_another_valid_encoding_is_refused(monkeypatch, old, new, feature):
    def encode(value):
        return msgspec.msgpack.encode(value).replace(bytes.fromhex(old), bytes.fromhex(new))

    monkeypatch.setattr(known_encodings, "encode", encode)
    with pytest.raises(EncodingChanged, match=f"in: {feature}\\."):
        check_encoding()


@pytest.mark.parametrize(("command", "status"), [("check", 2), ("serve", 1)])
@pytest.mark.slow
def test_a_node_does_not_start_with_another_encoding(tmp_path, command, status):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example"))
    home = tmp_path / "new/node-1"
    arguments = [sys.executable, "-c", SORTING_MSGSPEC, command, "--config", home / "node.toml"]
    done = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert done.returncode == status
    assert "differs from the ledger's encoding in: maps, the order of maps" in done.stderr
    assert f"install msgspec=={KNOWN_GOOD}" in done.stderr
    assert "Traceback" not in done.stderr
