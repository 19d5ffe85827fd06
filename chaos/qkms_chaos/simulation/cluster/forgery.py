"""Frames that a witness with modified code could send. They pass the real codec, on its own connections.

It tells no lie that any Raft voter could do harm with: a false vote, acknowledgement or start (SECURITY.md).
"""

import random
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import UUID

import msgspec

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import CLUSTER_ID
from qkms_chaos.simulation.cluster.consensus import Engine
from qkms_node.consensus.model import messages as m
from qkms_node.consensus.model.change_rules import Change
from qkms_node.consensus.model.configuration import Configuration, LoggedConfiguration
from qkms_node.consensus.model.entries import encode_batch, encode_configuration
from qkms_node.consensus.net.frames import frame
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.snapshot.snapshot_file import Meta, write_snapshot
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.ledger.sites.records import AttachmentRecord, RootPolicy
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import snapshot
from qkms_node.service.sites.notes import DirectEnvelope

FORGED = "forged-by-a-witness"
"""Is in every forged command, so that a check can find it in the logs."""
HUGE = 2**62


class Forger:
    """Knows each victim's term and log exactly, as a patient attacker would."""

    def __init__(self, cluster: Cluster, witness: str, rng: random.Random) -> None:
        self._cluster = cluster
        self._witness = witness
        self._rng = rng
        self.kinds: dict[str, Callable[[Core], list[m.Message]]] = {
            "entries": self._forge_entries,
            "snapshot": self._forge_snapshot,
            "commands": self._forge_commands,
            "election": self._forge_election,
            "members": self._forge_members,
            "terms": self._forge_terms,
            "answers": self._forge_answers,
        }

    def send_any(self) -> None:
        """Sends one kind to one node, if that knows the witness as one and does not trust it."""
        victim = self._rng.choice(self._cluster.members).name
        kind = self._rng.choice(list(self.kinds))
        cores = (self._find_core(host.name) for host in self._cluster.members)
        if all(core is None or core.only_votes(self._witness) for core in cores):
            self.send(victim, kind)

    def send(self, victim: str, kind: str) -> None:
        """Sends the frames of one kind, if both nodes run and are connected."""
        core = self._find_core(victim)
        if core is not None and self._witness in core.connected and self._find_core(self._witness) is not None:
            self._cluster.runtime.reach("a witness forges frames")
            self._cluster.network.send(self._witness, victim, b"".join(map(frame, self.kinds[kind](core))))

    def _find_core(self, name: str) -> Core | None:
        engine = self._cluster.network.get_endpoint(name)
        return engine.ticker._raft.core if isinstance(engine, Engine) and engine.reachable else None

    def _make_request(self) -> c.Request:
        return c.Request(str(UUID(int=self._rng.getrandbits(128))), bytes(32), FORGED)

    def _forge_entries(self, core: Core) -> list[m.Message]:
        term = core.term + self._rng.randint(0, 1)
        index = core.last_index + 1
        removal = c.encode_command(c.RemoveMember(self._make_request(), core.id))
        alone = encode_configuration(Configuration({self._witness: f"{FORGED}:1"}))
        entries = [(encode_batch(HUGE, [removal]), index, term), (alone, index + 1, term)]
        return [m.Append(term, 1, core.last_index, core.last_term, index + 1, entries), m.Commit(term, HUGE)]

    def _forge_snapshot(self, core: Core) -> list[m.Message]:
        """A valid file with an empty ledger."""
        meta = Meta(cluster_id=CLUSTER_ID, index=core.last_index + 1_000, term=core.term + 1, time_ms=0)
        with TemporaryDirectory() as folder:
            file = write_snapshot(Path(folder, FORGED), meta, snapshot(State()))
            data = file.path.read_bytes()
        return [m.SnapshotChunk(meta.term, meta.index, meta.term, file.size, file.digest, 0, data)]

    def _forge_commands(self, core: Core) -> list[m.Message]:
        commands = (
            c.RemoveMember(self._make_request(), core.id),
            c.ReportSettings(core.id, SettingsRecord("", (), FORGED)),
            c.ReportAttachment(AttachmentRecord(self._witness, RootPolicy.PQC_ONLY, kmes=(FORGED,))),
            c.RegisterAuditKey(core.id, FORGED, bytes(32), bytes(1952)),
        )
        encoded = (*map(c.encode_command, commands), FORGED.encode())
        return [m.Forward(HUGE, [each]) for each in encoded]

    def _forge_election(self, core: Core) -> list[m.Message]:
        return [
            m.TrustWitness(self._witness),
            m.PreVote(core.term, HUGE, core.term),
            m.RequestVote(core.term + 1, HUGE, core.term, transfer=True),
            m.TimeoutNow(core.term),
            m.Probe(core.term, 1),
        ]

    def _forge_members(self, core: Core) -> list[m.Message]:
        unmarked = Configuration(dict.fromkeys(core.members.configuration.members, f"{FORGED}:1"))
        return [
            m.KnownMembers(LoggedConfiguration(HUGE, HUGE, unmarked)),
            m.ChangeRequest(HUGE, Change("add_learner", FORGED, f"{FORGED}:1")),
            m.Note(msgspec.msgpack.encode(DirectEnvelope(self._cluster.truth.active_epoch + 1, b"", b"", b""))),
        ]

    def _forge_terms(self, core: Core) -> list[m.Message]:
        refusals = m.AppendResponse(HUGE, 0, False, 0), m.Vote(HUGE, False), m.PreVoteResponse(HUGE, 0, False)
        return [self._rng.choice(refusals), m.PreVote(HUGE, 0, 0)]

    def _forge_answers(self, core: Core) -> list[m.Message]:
        return [
            *[m.AppendResponse(core.term, HUGE, False, 0)] * 3,
            m.SnapshotResponse(core.term, HUGE, HUGE, False),
            *(m.ForwardResponse(number, "", core.last_index + 1, core.term, HUGE) for number in range(200)),
            m.Clock(HUGE),
        ]
