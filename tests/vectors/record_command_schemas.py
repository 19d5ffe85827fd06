"""Prints the JSON Schema of the ledger commands that the installed release can read.

Run it once for each release, with the Python of that release:

    python tests/vectors/record_command_schemas.py > tests/vectors/commands-COMMIT.json
"""

import json

import msgspec

from qkms_node.ledger import commands


def describe_commands():
    """Returns a schema for each struct and enumeration, by name."""
    definitions = json.loads(json.dumps(msgspec.json.schema(commands._commands.type)))["$defs"]
    for definition in definitions.values():
        definition.pop("title")
        definition.pop("description", None)
        if definition.get("type") == "object":
            # A node that skipped an unknown field would reach another state than the others.
            definition["additionalProperties"] = False
        elif definition.get("type") == "array":
            definition["maxItems"] = len(definition["prefixItems"])
    return definitions


if __name__ == "__main__":
    lines = (f"{json.dumps(name)}: {json.dumps(each)}" for name, each in sorted(describe_commands().items()))
    print("{", ",\n".join(lines), "}", sep="\n")
