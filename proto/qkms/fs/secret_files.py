"""The rule for files that hold secrets: only their owner may access them.

The group may read files that root owns and another user needs: this is how Kubernetes mounts a secret for a pod.
"""

import os
import stat
from pathlib import Path


def exposure(path: Path) -> str:
    """Returns how others can access the file, and the remedy; empty if they cannot. Raises OSError."""
    status = path.stat()
    mode = stat.S_IMODE(status.st_mode)
    allowed = 0o640 if status.st_uid == 0 and os.geteuid() != 0 else 0o600
    if not mode & 0o077 & ~allowed:
        return ""
    return f"mode {mode:04o} lets other users access it; set it to {allowed:04o}"
