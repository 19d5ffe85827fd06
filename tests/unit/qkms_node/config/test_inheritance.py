"""Every field of the configuration has a decision on whether a joining node gets it, and no secret travels."""

import re
from pathlib import Path

import msgspec
import pytest
from msgspec import inspect

from qkms_node.config import inheritance
from qkms_node.config.fields import Address
from qkms_node.config.inheritance import DUTIES, INHERITED, OWN, SHARED, is_inherited
from qkms_node.config.node import Config
from qkms_node.setup.join_overrides import find_type


def list_fields(info, prefix=""):
    """Yields the dotted name and the type of every field, however deep."""
    match info:
        case inspect.StructType():
            for field in info.fields:
                yield from list_fields(field.type, f"{prefix}.{field.name}".lstrip("."))
        case inspect.UnionType():
            for each in info.types:
                yield from list_fields(each, prefix)
        case inspect.VarTupleType():
            yield from list_fields(info.item_type, prefix)
        case inspect.DictType():
            yield from list_fields(info.value_type, prefix)
        case _:
            yield prefix, info


FIELDS = [(name, info) for name, info in list_fields(inspect.type_info(Config))]
SENT = [(name, info) for name, info in FIELDS if not OWN & {name, name.partition(".")[0]}]
PATHS = [name for name, info in SENT if isinstance(info, inspect.CustomType)]


def test_every_section_is_own_shared_or_inherited():
    named = [*(name for name in OWN if "." not in name), *SHARED, *INHERITED]
    assert sorted(named) == sorted(Config.__struct_fields__), "decide it in config/inheritance.py"


def test_every_optional_section_that_is_inherited_is_a_duty():
    sections = [field for field in msgspec.structs.fields(Config) if field.name in INHERITED]
    optional = {field.name for field in sections if field.default is None}
    listeners = {name.rpartition(".")[0] for name, _ in SENT if name.endswith(".listen")}
    assert (optional - {"northbound", "ca"}) | listeners <= set(DUTIES.values())
    assert all(find_type(name) is not None for name in (*DUTIES.values(), *OWN))


def test_every_path_is_inherited_and_its_name_tells_files_from_folders():
    assert all(map(is_inherited, PATHS)), "a path in a shared section belongs to one machine"
    kinds = r"(dir|folder|_file|ca|certificate|private_key|module)$"
    assert [name for name in PATHS if not re.search(kinds, name)] == []


def test_every_address_is_known_as_a_listener():
    addresses = [name for name, info in SENT if info == inspect.type_info(Address)]
    assert len(addresses) > 8
    assert [name for name in addresses if not (name.endswith("listen") and is_inherited(name))] == []


def test_no_field_holds_a_secret_itself():
    suspects = [name for name, _ in SENT if re.search(r"(secret|passphrase|password|pin|token|key)$", name)]
    assert set(suspects) <= set(PATHS)


def parse(folder, **sections):
    member = {"id": "node-1", "raft_address": "10.0.0.1:9101", "rpc_address": "10.0.0.1:9201", "sae_id": "node-1"}
    table = {
        "node": {"id": "node-1", "data_dir": "/var/lib/qkms"},
        "cluster": {"id": "test", "members": [member]},
        "raft": {"listen": "10.0.0.1:9101", "dial": {"node-2": "10.0.0.9:1"}, "heartbeat_ms": 20},
        "rpc": {"listen": "10.0.0.1:9201"},
        "tls": {"ca": "ca.pem", "certificate": "node.pem", "private_key": "node.key"},
        "seal": {"mode": "keyfile", "key_file": "seal.key"},
    }
    return msgspec.convert(table | sections, Config, dec_hook=lambda _, text: folder / text)


def test_paths_in_the_folders_of_the_node_become_relative(tmp_path):
    audit = {"archive_dir": "/var/lib/qkms/old", "archive_after_days": 3}
    xks = {"listen": "10.0.0.1:443", "credentials_file": "/run/secrets/xks"}
    config = parse(tmp_path, audit=audit, integrations={"xks": xks})
    assert inheritance.select_inherited(config) == {
        "seal": {"mode": "keyfile", "key_file": "seal.key"},
        "integrations": {"xks": xks},
        "audit": {"archive_dir": "data/old"},
    }
    shared = inheritance.select_shared(config)
    assert (shared["raft"], shared["audit"]) == ({"heartbeat_ms": 20}, {"archive_after_days": 3})


def test_the_lifetime_of_certificates_is_inherited_without_the_key_that_signs_them(tmp_path):
    ca = {"key_file": "ca.key", "passphrase_file": "ca.passphrase", "leaf_lifetime_s": 86_400}
    assert inheritance.select_inherited(parse(tmp_path, ca=ca))["ca"] == {"leaf_lifetime_s": 86_400}


@pytest.mark.parametrize(
    "sections",
    [
        {"seal": {"mode": "passphrase", "secret_file": "hunter2"}},
        {"tracing": {"endpoint": "https://user:hunter2@traces.example"}},
        {"tracing": {"endpoint": "https://user:1/hunter2@traces.example"}},
        {"tracing": {"endpoint": "https://traces.example/ingest/hunter2QxZtLmNpRvWyKdFbHs"}},
        {"qkd": {"kmes": [{"kme_id": "a", "telemetry": [{"url": "https://kme.example/?token=hunter2"}]}]}},
    ],
)
def test_a_secret_in_the_wrong_place_is_not_sent(sections):
    assert "hunter2" not in str(inheritance.select_inherited(parse(Path("/etc/qkms"), **sections)))
