"""A command that a release cannot read needs a higher cluster version than that release supports.

Otherwise it would stop the older nodes during a rolling upgrade, or let their state diverge.
"""

import json
from pathlib import Path

import msgspec
from jsonschema import Draft202012Validator
from msgspec import inspect
from msgspec.structs import replace
from tests.vectors.record_command_schemas import describe_commands

from qkms.oldest_release import OLDEST
from qkms_node.ledger.commands import COMMANDS
from qkms_node.ledger.members.cluster_version import SUPPORTED, required_version
from real_clusters.released import LAST, LAST_CLUSTER_VERSION

VECTORS = Path(__file__).parents[4] / "vectors"
SCALARS = {
    inspect.NoneType: [None],
    inspect.BoolType: [False, True],
    inspect.IntType: [0, 1],
    inspect.FloatType: [0.0, 0.5],
    inspect.StrType: ["a"],
    inspect.BytesType: [b"a"],
}


def read_schemas():
    return json.loads((VECTORS / f"commands-{LAST}.json").read_text())


def list_samples(kind):
    """Returns the simplest value of a type, then others that together have every field and enumerated value.

    Each differs from the first in one field only, so that no other field can supply its cluster version.
    """
    match kind:
        case inspect.StructType():
            samples = {field.name: list_samples(field.type) for field in kind.fields}
            base = kind.cls(**{field.name: samples[field.name][0] for field in kind.fields if field.required})
            return [base, *(replace(base, **{name: each}) for name in samples for each in samples[name])]
        case inspect.UnionType():
            return [each for member in kind.types for each in list_samples(member)]
        case inspect.VarTupleType():
            return [(), *((each,) for each in list_samples(kind.item_type))]
        case inspect.TupleType():
            samples = [list_samples(each) for each in kind.item_types]
            base = tuple(each[0] for each in samples)
            return [(*base[:at], each, *base[at + 1 :]) for at in range(len(base)) for each in samples[at]]
        case inspect.DictType():
            keys, values = list_samples(kind.key_type), list_samples(kind.value_type)
            return [{}, *({keys[0]: each} for each in values), *({each: values[0]} for each in keys)]
        case inspect.EnumType():
            return list(kind.cls)
        case inspect.LiteralType():
            return list(kind.values)
        case _:
            return SCALARS[type(kind)]


def find_problem(schemas, command):
    """Returns why a release with these schemas cannot read the command, or None."""
    name = type(command).__name__
    if name not in schemas:
        return f"{name} is unknown"
    validator = Draft202012Validator({"$defs": schemas, "$ref": f"#/$defs/{name}"})
    error = next(validator.iter_errors(msgspec.json.decode(msgspec.json.encode(command))), None)
    return error and f"{name}{error.json_path[1:]}: {error.message}"


def list_unreadable(schemas, version):
    """Returns the problems with the commands that nodes may propose at this cluster version."""
    samples = (each for kind in inspect.multi_type_info(COMMANDS) for each in list_samples(kind))
    allowed = (each for each in samples if required_version(each) <= version)
    return sorted({problem for each in allowed if (problem := find_problem(schemas, each))})


def test_a_release_can_read_every_command_of_its_cluster_version():
    problems = list_unreadable(read_schemas(), LAST_CLUSTER_VERSION)
    assert not problems, "required_version() must hold these back:\n" + "\n".join(problems)


def test_new_commands_fields_and_values_are_noticed():
    schemas = describe_commands()
    del schemas["TrimKey"]
    del schemas["KeyChanges"]["properties"]["lead_time_ms"]
    schemas["AlarmKind"]["enum"].pop()
    places = {problem.split(":")[0] for problem in list_unreadable(schemas, SUPPORTED)}
    assert places == {"TrimKey is unknown", "UpdateKey.changes", "ConfigureKey.changes", "ReportLinkAlarm.alarm"}


def test_released_fields_keep_their_defaults_and_new_fields_are_optional():
    current = describe_commands()
    for name, released in read_schemas().items():
        assert set(current[name].get("required", ())) <= set(released.get("required", ())), name
        assert set(current[name].get("enum", ())) >= set(released.get("enum", ())), name
        for field, schema in released.get("properties", {}).items():
            if "default" in schema:
                assert current[name]["properties"][field]["default"] == schema["default"], f"{name}.{field}"


def test_upgrades_roll_from_the_last_release():
    assert OLDEST <= LAST_CLUSTER_VERSION
    assert LAST_CLUSTER_VERSION in (SUPPORTED - 1, SUPPORTED)
