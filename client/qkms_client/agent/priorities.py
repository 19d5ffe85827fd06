"""The priorities of an agent's lines in systemd's journal."""

import re
from syslog import LOG_ERR, LOG_INFO, LOG_WARNING

_FIRST_WORD = re.compile(rb'(?:\{"time": "[^"]*", "event": ")?([\w-]+)[":]')
_WARNINGS = set(b"attempt_failed dropped offline refused restored unprotected waiting warning".split())
_ERRORS = {b"log_dropped", b"unfinished", b"unhealthy", b"error", b"qkms", b"qkms-agent"}
"""Events, and the words with which an error message begins."""


def prioritize_event(line: bytes) -> int:
    """Returns the syslog priority of a line, in either format. The output of a COMMAND is mostly information."""
    found = _FIRST_WORD.match(line)
    word = found[1].lower() if found else b""
    if word in _ERRORS:
        return LOG_ERR
    return LOG_WARNING if word in _WARNINGS else LOG_INFO
