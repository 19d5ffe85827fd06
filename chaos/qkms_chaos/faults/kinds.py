"""The faults that can be injected into a cluster, one class each. Pure.

A node may be given by its role, LEADER or FOLLOWER, which is resolved when the fault is injected. While
a KME is faulty, a schedule requests a new root, so that the fault has an effect. The steps that begin with `Await`
hold the schedule until the cluster has reacted and served its clients.
"""

import msgspec

LEADER = "leader"
FOLLOWER = "follower"


class Fault(msgspec.Struct, frozen=True, tag_field="fault", forbid_unknown_fields=True):
    """A change to the cluster. `str()` describes it; reports and saved runs depend on these texts."""


class Isolate(Fault, frozen=True, tag="isolate"):
    """Cuts the node off from all other nodes, but not from its clients and its KME."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} is cut off from the other nodes"


class Halves(Fault, frozen=True, tag="halves"):
    """Separates these nodes from the rest."""

    side: tuple[str, ...]

    def __str__(self) -> str:
        return f"{', '.join(self.side)} on one side of a cut, the rest on the other"


class OneWay(Fault, frozen=True, tag="one-way"):
    """Drops everything the node sends to other nodes; it still hears them."""

    node: str

    def __str__(self) -> str:
        return f"what {self.node} says reaches no other node"


class Bridge(Fault, frozen=True, tag="bridge"):
    """Cuts all connections between the other nodes; they still reach this node."""

    node: str

    def __str__(self) -> str:
        return f"the nodes reach {self.node} and not each other"


class Slow(Fault, frozen=True, tag="slow"):
    """Delays all traffic between nodes."""

    delay_ms: int
    jitter_ms: int = 0

    def __str__(self) -> str:
        return f"{self.delay_ms} ms more, give or take {self.jitter_ms}, between all nodes"


class Limit(Fault, frozen=True, tag="limit"):
    """Limits the bandwidth from the other nodes to this node."""

    node: str
    kib_per_s: int

    def __str__(self) -> str:
        return f"{self.node} gets {self.kib_per_s} KiB/s at most from the others"


class Reset(Fault, frozen=True, tag="reset"):
    """Resets all connections between nodes."""

    def __str__(self) -> str:
        return "all connections between nodes are reset"


class LoseReplies(Fault, frozen=True, tag="lose-replies"):
    """Drops the node's answers to clients; their requests still reach it."""

    node: str

    def __str__(self) -> str:
        return f"the answers of {self.node} are lost"


class Add(Fault, frozen=True, tag="add"):
    """Lets a spare node join as a learner, and promotes it."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} joins"


class Remove(Fault, frozen=True, tag="remove"):
    """Removes the node from the cluster and stops it."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} is removed"


class CutKme(Fault, frozen=True, tag="cut-kme"):
    """Cuts the connection between the node and its KME."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} and its KME do not reach each other"


class HealNetwork(Fault, frozen=True, tag="heal-network"):
    """Removes all network faults."""

    def __str__(self) -> str:
        return "the network is whole"


class Kill(Fault, frozen=True, tag="kill"):
    """Kills the node with SIGKILL."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} is killed"


class KillAll(Fault, frozen=True, tag="kill-all"):
    """Kills all nodes at once with SIGKILL."""

    def __str__(self) -> str:
        return "every node is killed"


class KeepDisk(Fault, frozen=True, tag="keep-disk"):
    """Kills the node with SIGKILL and saves its disk for OldDisk."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} is killed and its disk kept"


class OldDisk(Fault, frozen=True, tag="old-disk"):
    """Kills the node with SIGKILL and restores its saved disk, like a virtual machine that is reverted."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} is killed and its disk goes back"


class Pause(Fault, frozen=True, tag="pause"):
    """Pauses the node with SIGSTOP."""

    node: str

    def __str__(self) -> str:
        return f"{self.node} stands still"


class Revive(Fault, frozen=True, tag="revive"):
    """Resumes paused nodes and KMEs, and starts those that are down."""

    def __str__(self) -> str:
        return "every node and KME runs"


class KillKme(Fault, frozen=True, tag="kill-kme"):
    """Kills a node's KME with SIGKILL."""

    node: str

    def __str__(self) -> str:
        return f"the KME of {self.node} is killed"


class QuantumFault(Fault, frozen=True, tag="quantum"):
    """Sets faults on the simulated link between two nodes' KMEs, through their admin API."""

    one: str
    other: str
    switches: dict[str, bool | float]

    def __str__(self) -> str:
        switches = ", ".join(f"{name} {value}" for name, value in self.switches.items())
        return f"the quantum link {self.one}-{self.other}: {switches or 'sound'}"


class CutFibre(Fault, frozen=True, tag="cut-fibre"):
    """Cuts the quantum and the classical channel between two KMEs, and waits until their nodes have noticed."""

    one: str
    other: str

    def __str__(self) -> str:
        return f"the fibre between {self.one} and {self.other} is cut"


class RepairFibre(Fault, frozen=True, tag="repair-fibre"):
    """Undoes CutFibre, and removes all other network faults."""

    one: str
    other: str

    def __str__(self) -> str:
        return f"the fibre between {self.one} and {self.other} is repaired"


class LoseSite(Fault, frozen=True, tag="lose-site"):
    """Drops all traffic of a site, and kills its nodes and KMEs. HealNetwork and Revive bring it back."""

    site: str

    def __str__(self) -> str:
        return f"site {self.site} is lost"


class KmeLies(Fault, frozen=True, tag="kme-lies"):
    """Sets faults on a node's simulated KME as a whole, through its admin API.

    The switches are `slow_s`, `wrong_key`, `redeliver`, `exhausted` and `clock_s`.
    """

    node: str
    switches: dict[str, bool | float]

    def __str__(self) -> str:
        switches = ", ".join(f"{name} {value}" for name, value in self.switches.items())
        return f"the KME of {self.node} lies: {switches}"


class HonestKmes(Fault, frozen=True, tag="honest-kmes"):
    """Removes the faults of all KMEs."""

    def __str__(self) -> str:
        return "every KME is honest"


class AskRoot(Fault, frozen=True, tag="ask-root"):
    """Has the operator request a new root epoch, which needs keys from the KMEs."""

    def __str__(self) -> str:
        return "a new root epoch is asked for"


class AwaitRoot(Fault, frozen=True, tag="await-root"):
    """Holds the schedule until the running nodes have a newer root than at the last such step."""

    def __str__(self) -> str:
        return "a new root epoch is active"


class AwaitRefusal(Fault, frozen=True, tag="await-refusal"):
    """Holds the schedule until the leader names an end of a cut fibre as its reason for seeding no root."""

    def __str__(self) -> str:
        return "the leader says why the root waits"


class AwaitLeader(Fault, frozen=True, tag="await-leader"):
    """Holds the schedule until a running node that is no witness leads."""

    def __str__(self) -> str:
        return "a node that serves keys leads"


class Disk(Fault, frozen=True, tag="disk"):
    """Sets the rules of the disk shim (`disk_shim/shim.h`) for a node's files; none: the disk works."""

    node: str
    rules: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"the disk of {self.node}: {'; '.join(self.rules) or 'sound'}"


class Clock(Fault, frozen=True, tag="clock"):
    """Sets the offset of the node's wall clock in seconds."""

    node: str
    offset_s: float

    def __str__(self) -> str:
        return f"the clock of {self.node} is {self.offset_s:+g} s off"


AnyFault = (
    Isolate
    | Halves
    | OneWay
    | Bridge
    | Slow
    | Limit
    | Reset
    | LoseReplies
    | Add
    | Remove
    | CutKme
    | HealNetwork
    | Kill
    | KillAll
    | KeepDisk
    | OldDisk
    | Pause
    | Revive
    | KillKme
    | QuantumFault
    | CutFibre
    | RepairFibre
    | LoseSite
    | KmeLies
    | HonestKmes
    | AskRoot
    | AwaitRoot
    | AwaitRefusal
    | AwaitLeader
    | Disk
    | Clock
)
