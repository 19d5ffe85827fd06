"""Edits a node.toml as the printed report of a restore says."""

import re
import tomllib

import tomli_w

_DIFFERENCE = re.compile(r"^  \w+ \((.*)\):\n((?:    .*\n?)+)", re.MULTILINE)


def paste(report, node, text):
    """Returns the text of a node's file after all the edits for that node."""
    table = tomllib.loads(text)
    for nodes, lines in _DIFFERENCE.findall(report):
        if node not in nodes.split(", "):
            continue
        for name in re.findall(r"[\w.]+", "".join(re.findall("Remove from node.toml: (.*)", lines))):
            section, _, field = name.rpartition(".")
            del (table[section] if section else table)[field]
        for section, fields in tomllib.loads(lines.partition("present values:")[2]).items():
            table[section] = table.get(section, {}) | fields if isinstance(fields, dict) else fields
    return tomli_w.dumps(table)
