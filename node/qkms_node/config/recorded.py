"""Converts a node's configuration to the form that backups keep, and back.

The record has two parts: what a successor inherits, and the rest. Together they have every field but those of
`UNRECORDED`, so a new field needs no work here. Like the inherited part, the rest holds no secret.
"""

from pathlib import Path
from typing import Any

import msgspec

from qkms_node.config.inheritance import DATA_DIR, export, is_inherited
from qkms_node.config.node import Config

Table = dict[str, Any]

UNRECORDED: dict[str, Table] = {
    "node": {"id": "node", "data_dir": DATA_DIR},
    "cluster": {
        "id": "cluster",
        "members": [{"id": "node", "raft_address": "node:1", "rpc_address": "node:2", "sae_id": "node"}],
    },
    "tls": {"ca": "ca.pem", "certificate": "node.pem", "private_key": "node.key"},
    "ca": {"key_file": None, "passphrase_file": None},
}
"""The fields that give a node its identity, each with a placeholder. The ledger has the members anyway."""


def select_rest(config: Config) -> Table:
    """Returns the settings that no node inherits and that are no defaults, by section."""
    rest: Table = {}
    for section, fields in export(config, config).items():
        for field in fields if isinstance(fields, dict) and section != "cluster" else ():
            if not is_inherited(f"{section}.{field}") and field not in UNRECORDED.get(section, ()):
                rest.setdefault(section, {})[field] = fields[field]
    return rest


def rebuild(inherited: Table, rest: Table) -> Config:
    """Returns the recorded configuration, for a comparison. Its paths stay relative. Raises ValueError."""
    merged: Table = {}
    for part in (inherited, rest, UNRECORDED):
        for section, fields in part.items():
            known = merged.get(section)
            merged[section] = known | fields if isinstance(known, dict) and isinstance(fields, dict) else fields
    merged["cluster"] = UNRECORDED["cluster"]
    try:
        return msgspec.convert(merged, Config, dec_hook=lambda _, text: Path(text))
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
