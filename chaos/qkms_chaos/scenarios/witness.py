"""Checks on the disks of a stopped cluster that no witness has ever held a root, or could have unwrapped one."""

from collections.abc import Iterator, Sequence

from qkms_chaos.canary import search_tree
from qkms_chaos.checking.invariants import CheckResult
from qkms_dev.cluster.layout import Layout
from qkms_node.config.node import load
from qkms_node.consensus.journal.replay import replay
from qkms_node.consensus.journal.segments import read_segments
from qkms_node.consensus.model.entries import decode_batch
from qkms_node.ledger.commands import AnyCommand, decode_command
from qkms_node.ledger.roots.commands import ConfirmRoot, RecordDirectHop, RegisterNode, ReplaceEnvelope, StageRoot
from qkms_node.ledger.roots.records import EpochState, RootRecord
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory

NAME = "no witness holds a root or an envelope"


def check_witnesses(layout: Layout) -> CheckResult:
    """Reads each witness's log and root store, and searches its folder for the roots that other nodes hold."""
    breaches = []
    blind = []
    for witness in layout.witnesses:
        commands = _read_log(layout, witness)
        staged = [command for command in commands if isinstance(command, StageRoot)]
        roots = {name: root for node in layout.serving_nodes for name, root in _read_roots(layout, node, staged)}
        if not (roots and staged[0].epoch == 1):
            blind.append(witness)
        breaches += [
            f"the log of {witness} has a {type(command).__name__} for it"
            for command in commands
            if witness in list_receivers(command)
        ]
        breaches += [f"{witness} holds root epoch {epoch}" for epoch in _open_store(layout, witness).open_epochs()]
        breaches += [
            f"{hit.canary} is in {witness}/{hit.where}" for hit in search_tree(layout.home(witness), roots)
        ]
    return CheckResult(NAME, breaches, f"the log of {', '.join(blind)} lacks root epochs" if blind else "")


def list_receivers(command: AnyCommand) -> Sequence[str]:
    """The nodes to which a command gives a root, or which it prepares for one."""
    match command:
        case StageRoot():
            return (command.leader_id, *command.voters, *command.shares)
        case ReplaceEnvelope():
            return (command.share.node_id,)
        case RegisterNode() | RecordDirectHop() | ConfirmRoot():
            return (command.node_id,)
        case _:
            return ()


def _read_log(layout: Layout, node: str) -> list[AnyCommand]:
    entries = replay(read_segments(load(layout.config(node)).node.data_dir / "raft/journal")).entries
    return [decode_command(data) for batch in map(decode_batch, entries) if batch for data in batch[1]]


def _read_roots(layout: Layout, node: str, staged: Sequence[StageRoot]) -> Iterator[tuple[str, bytes]]:
    store = _open_store(layout, node)
    for one in staged:
        record = RootRecord(one.epoch, 0, EpochState.STAGED, one.grade, "", one.commitment, (), (), {}, 0)
        if store.holds(record):
            yield f"root epoch {one.epoch}", bytes(store.root(record).reveal())


def _open_store(layout: Layout, node: str) -> RootStore:
    config = load(layout.config(node))
    return RootStore(
        config.node.data_dir, SealFactory(config.seal, config.cluster.id, node), config.cluster.id, node
    )
