"""What clients and nodes must know about an RPC, besides its messages.

Each RPC declares it in its comment, in a line such as `// Kind: write, without secrets.` From these lines,
`make stubs` writes `qkms.v1.rpc_table`, and fails if one is missing. They are not options of the methods, so that
the stubs of other languages need no extension of ours.
"""

from enum import Enum
from typing import NamedTuple


class Kind(Enum):
    """What a call does."""

    READ = "read"
    ROUTINE_READ = "routine read"
    """Monitoring and the console call it all the time, so a search of the audit log can hide it."""
    BATCH = "batch"
    """It carries other calls, which are counted in its place."""
    WRITE = "write"
    ROTATION = "rotation"
    """A write that counts in the metric of rotations."""


class RpcFacts(NamedTuple):
    """The kind of an RPC, and whether its request or response may carry a secret.

    A client keeps a call with a secret in its own site.
    """

    kind: Kind
    secret: bool

    @property
    def writes(self) -> bool:
        """Whether a call may change something."""
        return self.kind in (Kind.WRITE, Kind.ROTATION)
