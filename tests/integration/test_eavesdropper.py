"""An eavesdropper measures and resends a tenth of a link's pulses, and raises the QBER over the baseline.

The QBER stays far below the 11% at which no key is left. Privacy amplification compensates for the leaked
information, so the KME keeps distilling at a lower rate. Still, the operator is alerted and the link's keys seed
no root. The cluster follows its policy, and once the eavesdropper has gone, QKD automatically returns to the root.
"""

import asyncio
import json
import os
import pty
import subprocess
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest
from click.testing import CliRunner

import unhurried
from link_users import link_of, open_beside
from qkms_client.cli.commands.links_watch import BARS
from qkms_client.cli.main import main
from qkms_client.sync.watch import KeyWatch
from qkms_client.types import AlarmSeverity, EventType, Grade, KeyEvent, Link, LinkAlarm, LinkAlarmKind, LinkState
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from qkms_qkd.errors import LinkError

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAITS_S = 20.0
STORED = 40
SETTINGS: dict[str, dict[str, object]] = {
    "node": {
        "raft": unhurried.RAFT,
        "qkd": unhurried.QKD,
        "root": {"policy": "prefer_qkd", "retry_ms": 300, "fallback_after_ms": 1_500, "resume_after_ms": 500},
    },
    "kme": {"keys": {"max_stored": STORED}},
}


def settled(world: World, node: str, peer: str) -> Link:
    link = link_of(world, node, peer)
    if link.qber_baseline is None or link.alarms or link.qber is None:
        raise NotYet(str(link))
    return link


def risen(world: World, node: str, peer: str) -> Link:
    link = link_of(world, node, peer)
    if (LinkAlarmKind.QBER_RISE, AlarmSeverity.MAJOR) not in {(a.kind, a.severity) for a in link.alarms}:
        raise NotYet(str(link))
    return link


def refilled(world: World, node: str, peer: str) -> None:
    link = link_of(world, node, peer)
    if link.stored_key_count != STORED:
        raise NotYet(str(link))


def draw_everything(world: World, node: str, peer: str, number: int) -> None:
    """Draws the keys stored before, like another user of the link; the remaining ones were distilled later."""

    async def draw() -> None:
        link = open_beside(world, node, peer)
        drawn = 0
        while drawn < number:
            try:
                drawn += len(await link.draw(10, 256))
            except LinkError as error:
                # The link counts as down if the other KME takes over three seconds for an answer.
                if error.code not in ("STORE_EXHAUSTED", "LINK_DOWN"):
                    raise
                await asyncio.sleep(0.05)
        await link.close()

    asyncio.run(draw())


def common_options(world: World) -> list[str]:
    """By default, `qkms links` gives each node only three seconds."""
    return ["--profile", str(world.cluster.layout.profile), "--timeout", str(patient(15.0))]


def qkms(world: World, *arguments: str) -> str:
    result = CliRunner().invoke(main, [*arguments, *common_options(world)])
    assert result.exit_code == 0, result.output
    return result.stdout


def redrawn(world: World, *arguments: str) -> str:
    """The output of a command on a terminal."""
    master, terminal = pty.openpty()
    start = "from qkms_client.cli.main import main; main()"
    command = [sys.executable, "-c", start, *arguments, *common_options(world)]
    with subprocess.Popen(command, stdout=terminal, stderr=subprocess.PIPE) as process:
        os.close(terminal)
        found = b""
        while chunk := _read(master):
            found += chunk
        assert process.wait() == 0, process.stderr
    os.close(master)
    return found.decode()


def _read(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, 65_536)
    except OSError:  # Linux reports the closed end of a terminal this way
        return b""


def test_an_eavesdropper_on_a_tenth_of_the_pulses_is_detected_and_seeds_no_root(
    make_world: Callable[..., AbstractContextManager[World]],
) -> None:
    with make_world(overrides=SETTINGS) as world:
        world.observer.wait_root(1, Grade.QKD_PQC)
        leader = world.observer.wait_leader()
        peer, third = world.others(leader)
        # The first one runs the link; the other would have to reach it within three seconds to set a fault.
        one, other = sorted(world.cluster.layout.site(node).kme for node in (leader, peer))
        before = wait_for("a baseline", lambda: settled(world, leader, peer), WAITS_S)
        wait_for("a baseline at the other end", lambda: settled(world, peer, leader), WAITS_S)
        wait_for("a baseline of another link", lambda: settled(world, leader, third), WAITS_S)
        assert before.qber is not None
        assert before.skr is not None
        epoch = world.observer.wait_root(1, Grade.QKD_PQC)[leader].root
        assert epoch is not None
        world.payments.create_key("early")
        watch = world.operator.watch_keys()
        watch.open()
        admin = world.cluster.kme_admin

        admin.set_faults(one, other, intercept_resend=0.1)
        for ends in ((leader, peer), (peer, leader)):
            link = wait_for("the alarm", lambda ends=ends: risen(world, *ends), WAITS_S)
            assert link.qber is not None
            assert 0.05 < link.qber < 0.065, "far from the 11% that leave no key"
            assert link.qber_baseline == pytest.approx(before.qber, abs=0.002), (
                "the eavesdropper must not affect the baseline"
            )
            assert link.skr is not None
            assert 0 < link.skr < before.skr, "the link keeps distilling at a lower rate"
            assert link.state is LinkState.DOWN, "none of its keys are used"
            assert "QBER_RISE" in link.error
            looks = world.operator.list_link_samples(*ends)
            assert max(look.qber for look in looks if look.qber is not None) > 0.05
        well = wait_for("another link", lambda: link_of(world, leader, third), WAITS_S)
        assert LinkAlarmKind.QBER_RISE not in {alarm.kind for alarm in well.alarms}, (
            "the other link has no eavesdropper"
        )
        draw_everything(world, leader, peer, 2 * STORED)

        world.operator.rotate_root(expected_epoch=epoch.epoch)
        fallen = wait_for("the fall-back", lambda: fallen_back(world, epoch.epoch), WAITS_S)
        sealed = world.payments.encrypt("early", b"attack at dawn")
        assert sealed.grade is Grade.QKD_PQC, "its version is older"
        assert world.payments.rotate_key("early").version.grade is Grade.PQC

        wait_for(
            "the store to be full of keys known to the eavesdropper",
            lambda: refilled(world, leader, peer),
            WAITS_S,
        )
        admin.heal(one, other)
        resumed = world.observer.wait_root(fallen + 1, Grade.QKD_PQC)[leader].root
        assert resumed is not None
        assert world.ledger.decrypt("early", sealed.ciphertext).plaintext == b"attack at dawn"
        assert world.payments.rotate_key("early").version.grade is Grade.QKD_PQC
        after = [link for node in (leader, peer) for link in world.observer.links(node)]
        thrown_away = sum(link.discarded_key_count for link in after)
        # How many is chance: a KME delivers its own half of the store first, new keys included.
        assert thrown_away > 0, "keys known to the eavesdropper must be discarded"
        assert resumed.qber is not None
        assert resumed.qber < 0.05, "no key known to the eavesdropper may seed the root"

        told = seen_until_resumed(watch)
        watch.close()
        name = f"links/{leader}/{peer}/alarms/qber_rise"
        changes = (EventType.QKD_FELL_BACK, EventType.QKD_RESUMED)
        steps = [e.type for e in told if e.name == name or e.type in changes]
        assert steps == [
            EventType.LINK_ALARM_RAISED,
            EventType.QKD_FELL_BACK,
            EventType.LINK_ALARM_CLEARED,
            EventType.QKD_RESUMED,
        ]
        activated = [e.name for e in told if e.type is EventType.ROOT_ACTIVATED]
        assert activated == [f"rootEpochs/{fallen}", f"rootEpochs/{resumed.epoch}"], (
            "each change activates one epoch"
        )
        world.observer.wait_agreement()  # a node reports the mutations that it has applied itself
        audited = {(r.method, r.resource) for r in world.operator.query_audit(AuditChain.MUTATIONS)}
        assert ("report_link_alarm", f"{name}/major") in audited
        assert ("report_link_alarm", f"{name}/cleared") in audited
        assert ("qkd_fell_back", f"rootEpochs/{fallen}") in audited
        assert ("qkd_resumed", f"rootEpochs/{resumed.epoch}") in audited

        assert all(verdict.intact for verdict in world.operator.verify_audit())
        commands_show_it(world, leader, peer)
        world.cluster.member(peer).kill()
        world.cluster.start_members([peer])
        kept = world.operator.list_link_alarms(peer, history=True)
        assert steps_of(kept, leader) == ["MAJOR", "CLEARED"], "the history survives a kill"


def seen_until_resumed(watch: KeyWatch) -> list[KeyEvent]:
    found: list[KeyEvent] = []
    for event in watch:
        found.append(event)
        if event.type is EventType.QKD_RESUMED:
            break
    return found


def fallen_back(world: World, epoch: int) -> int:
    root = world.operator.status().root
    if root is None or root.epoch <= epoch or root.grade is not Grade.PQC:
        raise NotYet(str(root))
    return root.epoch


def steps_of(alarms: list[LinkAlarm], peer: str) -> list[str]:
    rises = [a for a in alarms if a.peer_node_id == peer and a.kind is LinkAlarmKind.QBER_RISE]
    return [alarm.severity.name for alarm in rises]


def commands_show_it(world: World, node: str, peer: str) -> None:
    shown = json.loads(qkms(world, "links", "--node", node, "--json"))
    assert {link["peer_node_id"] for link in shown} == set(world.others(node))
    assert all(0.03 < link["qber_baseline"] < 0.036 for link in shown)
    history = json.loads(qkms(world, "links", "alarms", "--history", "--json"))
    rises = [a for a in history if (a["node_id"], a["peer_node_id"], a["kind"]) == (node, peer, "QBER_RISE")]
    assert [a["severity"] for a in rises] == ["MAJOR", "CLEARED"]
    assert "QBER_RISE" in qkms(world, "links", "alarms", "--history", "--node", node)
    lines = qkms(world, "links", "watch", "--node", node, "--count", "2", "--interval", "0.2").splitlines()
    assert len(lines) == 2 * len(shown)
    assert all("qber=0.03" in line for line in lines)
    drawn = redrawn(world, "links", "watch", "--node", node, "--count", "2", "--interval", "0.2")
    assert drawn.count("\x1b[H") == 2
    assert any(bar in drawn for bar in BARS)
