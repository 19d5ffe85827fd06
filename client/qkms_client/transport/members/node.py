"""All that a client knows about one node, and the table that creates and drops these records. Pure.

A record lasts as long as its name leads to the same address. A name is a key of the profile's `endpoints`, or the
id of another member. Any response shows that a node is alive, even a refusal or a bookmark of a watch.

| the node  | when                                                     | the client                         |
|-----------|----------------------------------------------------------|------------------------------------|
| is well   | it serves calls in the usual time                        | asks it in the order of preference |
| is slow   | it is late, but has responded since the attempt began    | demotes it once that repeats       |
| fails     | it refuses connections, or says that it cannot serve     | demotes it, and backs off          |
| is silent | an attempt times out without any response since it began | demotes it, and connects again     |

A demoted node ranks behind the others until a single call has tried it again (`routing`).
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from qkms_client.errors import QkmsError

NEVER = float("-inf")
RETURN_S = 15.0
"""After an outage, a whole fleet connects at once. A client that gave up on its first connection sooner than this,
and made another, would only lengthen the queue of handshakes."""


@dataclass(eq=False)
class Port:
    """One of a node's two listeners.

    Attributes:
        channel: The gRPC channel, if there is one.
        number: The port's number, if a node has offered it.
        certificates: Those that checks have seen there, the latest one last.
        proved: The node id in that latest certificate.
        check_s: The time that the last successful check took.
        failure: The error of the last check that has failed.
        is_shared: Whether gRPC has met an unknown server there since the last check, as behind a load balancer.
        has_several: Whether checks have ever seen different nodes there.
        was_away: Whether the last check has found nothing that listens there.
        may_resume: Whether the next try of this crypto port needs no check, because its node has only been away.
        responded_at: The time of the last response over the present channel.
        retry_at: When the port may be tried again, and `tries` how often that has been put off.
    """

    channel: Any = None
    number: str = ""
    certificates: list[str] = field(default_factory=list)
    proved: str = ""
    check_s: float = 0.0
    failure: QkmsError | None = None
    is_shared: bool = False
    has_several: bool = False
    was_away: bool = False
    may_resume: bool = False
    in_flight: int = 0
    responded_at: float = NEVER
    retry_at: float = NEVER
    tries: int = 0


@dataclass
class Health:
    """How a node has served the calls since it was last well."""

    failures: int = 0
    not_before: float = NEVER
    slowness: float = 1.0
    is_silent: bool = False
    demoted_at: float = NEVER
    retry_at: float = NEVER
    is_on_trial: bool = False


@dataclass
class Reads:
    """The time that a node's last read took, the shorter of its last two, and when the last one ended."""

    last: float = 0.0
    shorter: float = 0.0
    ended: float = NEVER


@dataclass
class Measurement:
    """The last measurement of a node's round trip, and how many before it have also failed or succeeded."""

    round_trip: float | None = None
    repeats: int = 0
    ended_at: float = NEVER
    due_at: float = NEVER


@dataclass
class Outage:
    """A time in which calls with secrets fail at a node (`home`)."""

    since: float
    retry_at: float = 0.0
    is_lasting: bool = False


@dataclass(eq=False)
class Node:
    """What a client knows about the node under one name. It `is_listed` if the profile has that name."""

    name: str
    address: str = ""
    is_listed: bool = False

    responder: str = ""
    """The id in its responses. Only `main.proved` has been verified by TLS."""
    is_witness: bool = False
    is_confirmed: bool = False
    """Whether it has named the client's cluster. It `is_foreign` if it has named another one."""
    is_foreign: bool = False
    is_current: bool = False
    """Whether it has responded in the newest history. It `is_outdated` if it has responded in an earlier one."""
    is_outdated: bool = False
    has_named_site: bool = False
    has_new_certificate: bool = False
    """It is cleared once the node has shown the cluster and the revision that the client has seen."""

    round_trip: float | None = None
    measurement: Measurement = field(default_factory=Measurement)
    lot: float | None = None
    """Its random place among equally near nodes."""

    health: Health = field(default_factory=Health)
    reads: Reads = field(default_factory=Reads)
    outage: Outage | None = None
    chosen_at: float = NEVER
    returned_at: float = NEVER
    """When it listened again, after all nodes had failed."""
    responded_at: float = NEVER

    main: Port = field(default_factory=Port)
    crypto: Port = field(default_factory=Port)
    earlier_certificates: list[str] = field(default_factory=list)
    """Those of the main port before the client's credentials changed. They are not trusted, but are not new."""
    offers: int = 0
    """The number of responses that have offered the crypto port."""
    ask_at: float = NEVER
    """When a call may next ask for that port."""
    reconnected_at: float = NEVER
    abandoned_at: float = NEVER
    """When the first attempt since the last response began that its caller has cancelled."""

    def is_silent_since(self, begun: float) -> bool:
        """Whether an attempt that began then, and has timed out, shows that the node is silent."""
        return self.responded_at <= begun

    def is_returning(self, now: float) -> bool:
        """Whether the client still waits for the first response over its connection after an outage."""
        return self.responded_at < self.returned_at > now - RETURN_S and self.main.channel is not None

    def forget_ports(self) -> None:
        """Makes the client check and connect anew. `connections` closes the channels of the earlier ports."""
        self.earlier_certificates = self.main.certificates or self.earlier_certificates
        self.main = Port(proved=self.main.proved, was_away=self.main.was_away)
        self.crypto = Port()


class Nodes:
    """The records of one profile's nodes. `listed` are its endpoints, and `addresses` those of all names."""

    def __init__(self, listed: Mapping[str, str]) -> None:
        self.listed = listed
        self._records: dict[str, Node] = {}
        self.update(listed)

    def update(self, addresses: Mapping[str, str]) -> None:
        """Creates a record for each new name or address, and drops those of all others."""
        kept = {node.name: node for node in self if addresses.get(node.name) == node.address}
        self._records = {
            name: kept.get(name) or Node(name, address, name in self.listed) for name, address in addresses.items()
        }
        self.addresses = dict(addresses)

    def __getitem__(self, name: str) -> Node:
        """Returns a name's record. For a node that is gone, that is a blank one, which is not kept."""
        return self._records.get(name) or Node(name)

    def __iter__(self) -> Iterator[Node]:
        return iter(self._records.values())
