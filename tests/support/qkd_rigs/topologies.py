"""Variants of the example topologies."""

import tomllib
from copy import deepcopy

import tomli_w

from qkms_qkd.topology.examples import read_example


def edit_example(name, edits=None):
    """Returns the text of an example. `edits`: values by path, such as `links.0.km`; None deletes, `+` appends."""
    document = tomllib.loads(read_example(name).decode())
    for path, value in (edits or {}).items():
        *parents, last = (int(part) if part.isdigit() else part for part in path.split("."))
        table = document
        for part in parents:
            table = table[part]
        value = deepcopy(value)
        if last == "+":
            table.append(value)
        elif value is None:
            del table[last]
        else:
            table[last] = value
    return tomli_w.dumps(document).encode()


NO_NODE_IN_THE_MIDDLE = {"nodes.1.site": "west", "kmes.2": None, "links.1.kmes": ["kme-middle-w", "kme-east"]}
"""Edits of the chain that leave a single KME in the middle."""
RELAYED = NO_NODE_IN_THE_MIDDLE | {"links.+": {"kmes": ["kme-west", "kme-east"], "relays": ["kme-middle-w"]}}
RELAYS_ALLOWED = RELAYED | {"cluster.allow_relays": True}
